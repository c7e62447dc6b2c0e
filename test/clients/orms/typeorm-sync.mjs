// Starts TypeORM with `synchronize`, and enables the option that the argument names: `synchronize` or `dropSchema`.
import { DataSource, EntitySchema } from 'typeorm'

const entities = [new EntitySchema({ name: 'notes', columns: { id: { type: 'varchar', primary: true } } })]
const url = new URL(process.env.DATABASE_URL)
const type = url.protocol.slice(0, -1)
const connection = type === 'file' ? { type: 'better-sqlite3', database: url.pathname } : { type, url: url.href }
const options = { ...connection, entities, synchronize: true }

const dataSource = await new DataSource({ ...options, [process.argv[2]]: true }).initialize()
await dataSource.destroy()
