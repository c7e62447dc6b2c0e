// @module-tag soak/topologies
// @module-tag soak-only
// The migration tools of ORMs may drop tables that they do not know. These tests run the real tools, and check that the
// settings in the guides protect Holdfast's tables.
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

const fixture = PostgresFixture.forSuite()

/** Installs Holdfast in a new database, acquires a lease, and runs the tool. Returns whether all of that remains. */
async function survivesTool(tool: MigrationTool, schema: string, settings = {}): Promise<boolean> {
  const database = uniqueName('shop')
  await fixture.server.sql(`create database ${database}`)
  const DATABASE_URL = `postgres://postgres@127.0.0.1:${fixture.server.port}/${database}`
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  const store = postgresStore(pool, { schema })
  const records = postgresRecords(pool, { schema })
  onTestFinished(async () => {
    await Promise.all([store.close(), records.close()])
    await pool.end()
  })

  await acquireOrThrow(store, 'report', 'first')
  await records.install()
  await postgresFence({ schema }).install(pool)
  // A table that was dropped and created again has a new oid.
  const findRelations = async (pattern: string) =>
    (await pool.query('select oid, relname from pg_class where relname like $1 order by oid', [pattern])).rows
  const relationsBefore = await findRelations('holdfast%')

  const output = await runMigrationTool(tool, DATABASE_URL, settings)
  expect(await findRelations('notes'), output).toHaveLength(1) // the tool has created its own table

  if (JSON.stringify(await findRelations('holdfast%')) !== JSON.stringify(relationsBefore)) return false
  return (await pool.query(`select from ${schema}.holdfast_lease where key = 'report'`)).rowCount === 1
}

it.each(MIGRATION_TOOLS)("%s leaves Holdfast's tables alone if they have their own schema", async (tool) =>
  expect(await survivesTool(tool, 'holdfast')).toBe(true),
)

it("with tablesFilter, drizzle-kit push leaves Holdfast's tables in the public schema alone", async () => {
  expect(await survivesTool('drizzle-kit push', 'public', IGNORE_HOLDFAST_TABLES)).toBe(true)
})

it("in the public schema, Holdfast's tables survive TypeORM's synchronize, but not its dropSchema", async () => {
  expect(await survivesTool('synchronize of TypeORM', 'public')).toBe(true)
  expect(await survivesTool('dropSchema of TypeORM', 'public')).toBe(false)
})
