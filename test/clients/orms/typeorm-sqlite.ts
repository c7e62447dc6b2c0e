// Opens TypeORM on SQLite, where all transactions share one query runner.
import { DataSource } from 'typeorm'

export const openSqlite = (): Promise<DataSource> =>
  new DataSource({ type: 'better-sqlite3', database: ':memory:' }).initialize()
