// The differences between Postgres and MySQL. Each scenario gets its own database, and a user of the same name.
import { createPool, type RowDataPacket } from 'mysql2/promise'
import type { TransactionRecords } from '../../../src/idempotency/index.js'
import { mysqlFence, mysqlRecords } from '../../../src/stores/mysql/index.js'
import { postgresFence, postgresRecords } from '../../../src/stores/postgres/index.js'
import type { Fence } from '../../fence/entry-point-cases.js'
import { createPgPool } from '../../stores/postgres/clients.js'
import { NESTED_WRITE_TABLES } from '../../stores/shared/sql/prisma.js'

/** The administrator's access to a scenario's database. These connections are never closed at random. */
export interface Database {
  readonly fence: Fence
  readonly records: TransactionRecords<never> & { install(): Promise<unknown>; close(): unknown }
  query<Row>(sql: string): Promise<Row[]>
  /** Returns the server's ids for the connections of the scenario's user. */
  listConnectionIds(): Promise<number[]>
  kill(connectionId: number): Promise<unknown>
  end(): Promise<void>
}

export const databaseUrl = (url: string, name: string): URL => new URL(`/${name}`, url)

async function createPostgresDatabase(url: string, name: string): Promise<Database> {
  const server = createPgPool(url)
  await server.query(`create database ${name}`).finally(() => server.end())

  const pool = createPgPool(databaseUrl(url, name).href, { max: 2 })
  await pool.query(`create user ${name} superuser`)
  for (const sql of NESTED_WRITE_TABLES.postgres) await pool.query(sql)
  const fence = postgresFence({ table: `${name}_fence` })
  await fence.install(pool)

  return {
    fence,
    records: postgresRecords(pool, { table: `${name}_records` }),
    query: async (sql) => (await pool.query(sql)).rows,
    async listConnectionIds() {
      const { rows } = await pool.query('select pid from pg_stat_activity where usename = $1', [name])
      return rows.map(({ pid }) => pid)
    },
    kill: (pid) => pool.query('select pg_terminate_backend($1)', [pid]),
    end: () => pool.end(),
  }
}

async function createMysqlDatabase(url: string, name: string): Promise<Database> {
  const server = createPool(url)
  await server.query(`CREATE DATABASE ${name}`).finally(() => server.end())

  const pool = createPool({ uri: databaseUrl(url, name).href, connectionLimit: 2 })
  await pool.query(`CREATE USER ${name}`)
  await pool.query(`GRANT ALL ON *.* TO ${name}`)
  for (const sql of NESTED_WRITE_TABLES.mysql) await pool.query(sql)
  const fence = mysqlFence({ table: `${name}_fence` })
  await fence.install(pool)

  return {
    fence,
    records: mysqlRecords(pool, { table: `${name}_records` }),
    query: async <Row>(sql: string) => (await pool.query<(Row & RowDataPacket)[]>(sql))[0],
    async listConnectionIds() {
      // MySQL can fail to read information_schema.PROCESSLIST while a statement has binary values.
      const [rows] = await pool.query<RowDataPacket[]>('SHOW PROCESSLIST')
      return rows.filter(({ User }) => User === name).map(({ Id }) => Id)
    },
    kill: (id) => pool.query(`KILL ${id}`),
    end: () => pool.end(),
  }
}

export const ENGINES = { postgres: createPostgresDatabase, mysql: createMysqlDatabase }
export type Engine = keyof typeof ENGINES
