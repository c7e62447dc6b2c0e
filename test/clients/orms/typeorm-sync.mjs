// Starts TypeORM with the option that the argument names: synchronize, or dropSchema as well.
import { DataSource, EntitySchema } from 'typeorm'

const entities = [new EntitySchema({ name: 'notes', columns: { id: { type: 'text', primary: true } } })]
const options = { type: 'postgres', url: process.env.DATABASE_URL, entities, synchronize: true }
const dataSource = await new DataSource({ ...options, [process.argv[2]]: true }).initialize()
await dataSource.destroy()
