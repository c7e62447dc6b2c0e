// The real migration tools of ORMs, with the settings that docs/guides/orms.md gives for Holdfast's tables.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { postgresFence, postgresRecords, postgresStore } from '../../../../src/stores/postgres/index.js'
import { ORMS_FOLDER } from '../../shared/sql/opened-orm.js'
import { Bench, fresh, granted } from '../harness.js'

const bench = Bench.here()

const PRISMA = ['--skip-generate', '--config', 'prisma/tools.config.ts']
const TOOLS = {
  'drizzle-kit push': ['node_modules/.bin/drizzle-kit', 'push', '--force'],
  'prisma db push': ['node_modules/.bin/prisma', 'db', 'push', '--accept-data-loss', ...PRISMA],
  'prisma migrate dev': ['node_modules/.bin/prisma', 'migrate', 'dev', '--name', 'notes', ...PRISMA],
  'synchronize of TypeORM': ['typeorm-sync.mjs', 'synchronize'],
  'dropSchema of TypeORM': ['typeorm-sync.mjs', 'dropSchema'],
}

/** Installs Holdfast in a new database, takes a lease, and runs the tool. Returns whether all of that is left. */
async function survives(tool: keyof typeof TOOLS, schema: string, settings = {}): Promise<boolean> {
  const database = fresh('shop')
  await bench.server.sql(`create database ${database}`)
  const DATABASE_URL = `postgres://postgres@127.0.0.1:${bench.server.port}/${database}`
  const MIGRATIONS = mkdtempSync(join(tmpdir(), 'holdfast-migrations-'))
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  const [store, records] = [postgresStore(pool, { schema }), postgresRecords(pool, { schema })]
  onTestFinished(async () => {
    await Promise.all([store.close(), records.close()])
    await pool.end()
    rmSync(MIGRATIONS, { recursive: true })
  })
  await granted(store, 'report', 'first')
  await records.install()
  await postgresFence({ schema }).install(pool)
  const relations = async (pattern: string) =>
    (await pool.query('select oid, relname from pg_class where relname like $1 order by oid', [pattern])).rows
  const before = await relations('holdfast%')

  const { OFFLINE } = await import(new URL('prisma/environment.mjs', ORMS_FOLDER).href)
  const env = { PATH: process.env.PATH, HOME: MIGRATIONS, ...OFFLINE, DATABASE_URL, MIGRATIONS, ...settings }
  const child = spawn(process.execPath, TOOLS[tool], { cwd: ORMS_FOLDER, env, stdio: ['ignore', 'pipe', 'pipe'] })
  const [output, errors, [code]] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'close')])
  expect({ code, created: (await relations('notes')).length }, output + errors).toEqual({ code: 0, created: 1 })
  if (JSON.stringify(await relations('holdfast%')) !== JSON.stringify(before)) return false
  return (await pool.query(`select from ${schema}.holdfast_lease where key = 'report'`)).rowCount === 1
}

it.each(Object.keys(TOOLS) as (keyof typeof TOOLS)[])(
  '%s leaves the tables alone in a schema of their own',
  async (tool) => expect(await survives(tool, 'holdfast')).toBe(true),
  180_000,
)

it('drizzle-kit push leaves the tables in public alone with tablesFilter', async () => {
  expect(await survives('drizzle-kit push', 'public', { TABLES_FILTER: '!holdfast_*' })).toBe(true)
}, 180_000)

it('in public, synchronize of TypeORM leaves the tables alone, and dropSchema drops them', async () => {
  expect(await survives('synchronize of TypeORM', 'public')).toBe(true)
  expect(await survives('dropSchema of TypeORM', 'public')).toBe(false)
}, 180_000)
