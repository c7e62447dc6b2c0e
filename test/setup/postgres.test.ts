// `postgresHoldfast` on a real server.
import pg from 'pg'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { postgresHoldfast } from '../../src/setup/index.js'
import { postgresRecords, postgresStore } from '../../src/stores/postgres/index.js'
import { PostgresServer } from '../servers/postgres.js'
import { waitUntil } from '../servers/waiting.js'
import { closeAfterTest, errorOf, PASSWORD, setupCases } from './cases.js'
import { sqlSetupCases } from './sql-cases.js'

let server: PostgresServer
beforeAll(async () => {
  server = await PostgresServer.start()
  await server.sql('create table notes (id text primary key)')
})
afterAll(() => server.stop())

const urlOf = (login: string) => server.url.replace('//postgres@', `//${login}@`)

setupCases({
  kind: 'postgres',
  server: () => server,
  url: () => server.url,
  wrongUrl: () => urlOf(`nobody:${PASSWORD}`),
  loginError: /role "nobody" does not exist/,
  setUp: (url, options) => postgresHoldfast(pg, url, { schema: 'public', ...options }),
  construct() {
    const pool = new pg.Pool({ connectionString: server.url })
    onTestFinished(() => pool.end())
    return { store: postgresStore(pool), records: postgresRecords(pool) }
  },
})

sqlSetupCases({
  kind: 'postgres',
  url: () => server.url,
  setUp: (url, schema, options) =>
    postgresHoldfast(pg, typeof url === 'string' ? { connectionString: url, max: 1 } : url, { schema, ...options }),
  connect: (pool) => (pool as pg.Pool).connect(),
  query: (sql) => server.sql(sql),
  async createRestrictedUser(schema) {
    await server.sql(`create role restricted login; create schema ${schema};
      grant usage on schema ${schema} to restricted;
      alter default privileges in schema ${schema} grant select, insert, update, delete on tables to restricted`)
    return urlOf('restricted')
  },
})

it.each([[undefined], [{}]])('postgresHoldfast requires a schema, which the options %o lack', async (options) => {
  const error = await errorOf(() => postgresHoldfast(pg, server.url, options as never))

  expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'schema' })
})

it("postgresHoldfast rejects pg's Pool class in place of the module", () => {
  expect(() => postgresHoldfast(pg.Pool as never, server.url, { schema: 'public' })).toThrow("import pg from 'pg'")
})

it('a dropped connection of the pool, idle or in use, does not crash the process', async () => {
  const connection = { connectionString: server.url, application_name: 'dropped' }
  const { pool } = closeAfterTest(postgresHoldfast(pg, connection, { schema: 'public' }))
  const inUse = await pool.connect()
  const hasEnded = new Promise((resolve) => inUse.once('end', resolve))
  await pool.query('select 1')

  // Vitest fails the run if an `error` event has no listener.
  await server.sql("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'dropped'")
  await hasEnded
  inUse.release()
  await waitUntil('the pool has removed both connections', () => pool.totalCount === 0)

  expect((await pool.query('select 1 as one')).rows).toEqual([{ one: 1 }])
})

it("the pool's end calls its callback, also after close", async () => {
  const { pool, close } = postgresHoldfast(pg, server.url, { schema: 'public' })
  await close()

  expect(await new Promise<unknown>((resolve) => pool.end(resolve as () => void))).toBeUndefined()
})
