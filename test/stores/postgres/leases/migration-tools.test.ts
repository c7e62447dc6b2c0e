// The real migration tools of ORMs, with the settings that the guides give for Holdfast's tables.
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import {
  IGNORE_HOLDFAST_TABLES,
  MIGRATION_TOOLS,
  type MigrationTool,
  runMigrationTool,
} from '../../shared/sql/migration-tools.js'
import { acquireOrThrow, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite()

/** Installs Holdfast in a new database, takes a lease, and runs the tool. Returns whether all of that is left. */
async function survives(tool: MigrationTool, schema: string, settings = {}): Promise<boolean> {
  const database = uniqueName('shop')
  await bench.server.sql(`create database ${database}`)
  const DATABASE_URL = `postgres://postgres@127.0.0.1:${bench.server.port}/${database}`
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  const [store, records] = [postgresStore(pool, { schema }), postgresRecords(pool, { schema })]
  onTestFinished(async () => {
    await Promise.all([store.close(), records.close()])
    await pool.end()
  })
  await acquireOrThrow(store, 'report', 'first')
  await records.install()
  await postgresFence({ schema }).install(pool)
  const relations = async (pattern: string) =>
    (await pool.query('select oid, relname from pg_class where relname like $1 order by oid', [pattern])).rows
  const before = await relations('holdfast%')

  const output = await runMigrationTool(tool, DATABASE_URL, settings)
  expect(await relations('notes'), output).toHaveLength(1)
  if (JSON.stringify(await relations('holdfast%')) !== JSON.stringify(before)) return false
  return (await pool.query(`select from ${schema}.holdfast_lease where key = 'report'`)).rowCount === 1
}

/** Each start of a tool takes seconds. Another command of the same ORM has the same test, and does more. */
const ONLY_IN_SOAK: MigrationTool[] = ['prisma db push', 'synchronize of TypeORM']

it.each(MIGRATION_TOOLS.filter((tool) => process.env.HOLDFAST_SOAK === '1' || !ONLY_IN_SOAK.includes(tool)))(
  '%s leaves the tables alone in a schema of their own',
  async (tool) => expect(await survives(tool, 'holdfast')).toBe(true),
)

it('drizzle-kit push leaves the tables in public alone with tablesFilter', async () => {
  expect(await survives('drizzle-kit push', 'public', IGNORE_HOLDFAST_TABLES)).toBe(true)
})

it('in public, synchronize of TypeORM leaves the tables alone, and dropSchema drops them', async () => {
  expect(await survives('synchronize of TypeORM', 'public')).toBe(true)
  expect(await survives('dropSchema of TypeORM', 'public')).toBe(false)
})
