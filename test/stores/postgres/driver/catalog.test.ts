// Each feature installs its tables under its own advisory lock, so two of them can create one schema at the same time.
import type pg from 'pg'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import { postgresFence, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'

let server: PostgresServer
let pool: pg.Pool

beforeAll(async () => {
  server = await PostgresServer.start()
  pool = createPgPool(server.url, { max: 4 })
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})

const installers = {
  record: (schema: string) => postgresRecords(pool, { schema }).begin(makeBeginRequest()),
  fence: (schema: string) => postgresFence({ schema }).install(pool),
  changes(schema: string) {
    const tables = new CacheTables(pool, schema, 'holdfast_changes', 'a statement')
    return tables.create([tables.qualifiedName()], `create table ${tables.qualifiedName()} ();`, [])
  },
}

const isAnyoneBlocked = async () => (await pool.query('select from pg_locks where not granted')).rows.length > 0

it.each(Object.entries(installers))('creates holdfast_%s while its schema is being created', async (name, install) => {
  const schema = `new_${name}`
  const rival = await pool.connect()
  onTestFinished(() => rival.release(true))
  await rival.query(`begin; create schema ${schema}`)

  await Promise.all([install(schema), waitUntil('a lock wait', isAnyoneBlocked).then(() => rival.query('commit'))])

  const { rows } = await pool.query('select to_regclass($1)::text as name', [`${schema}.holdfast_${name}`])
  expect(rows).toEqual([{ name: `${schema}.holdfast_${name}` }])
})
