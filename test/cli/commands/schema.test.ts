// `holdfast schema postgres --migration` in real migration tools, and how its SQL differs from the default script.
import { execFileSync } from 'node:child_process'
import { beforeAll, describe, expect, it } from 'vitest'
import { postgresRecordsSchema, postgresSchema } from '../../../src/stores/postgres/index.js'
import { PostgresFixture, uniqueName } from '../../stores/postgres/harness.js'
import { loadMigrators, MIGRATORS } from '../../stores/shared/sql/opened-orm.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const fixture = PostgresFixture.forSuite()
// If Supabase's role `anon` exists, the SQL also adds row security policies.
beforeAll(() => fixture.server.sql('create role anon').then(() => {}))

const FEATURES = [
  { feature: 'leases', flags: [] },
  { feature: 'the fence', flags: ['--fence'] },
  { feature: 'records', flags: ['--records'] },
]

async function printSql(...flags: string[]): Promise<string> {
  const result = await runCliInProcess(createWorkspace(), 'schema', 'postgres', ...flags)
  expect(result).toMatchObject({ code: 0, stderr: '' })
  return result.stdout
}

async function printAllFeatures(...commonFlags: string[]): Promise<string[]> {
  const scripts: string[] = []
  for (const { flags } of FEATURES) scripts.push(await printSql('--schema', 'holdfast', ...flags, ...commonFlags))
  return scripts
}

async function createDatabase() {
  const name = uniqueName('database')
  await fixture.server.sql(`create database ${name}`)
  const url = fixture.server.url.replace(/postgres$/, name)
  return { url, pool: fixture.createPool({}, url) }
}

function dumpHoldfastSchema(url: string): string {
  const dump = execFileSync(fixture.server.programPath('pg_dump'), ['--schema-only', '--schema=holdfast', url])
  // These lines contain a random key.
  return String(dump).replaceAll(/^\\(un)?restrict .*/gm, '')
}

describe.each(MIGRATORS)('schema postgres --migration in %s', (tool) => {
  it('a later migration that fails rolls back the whole deploy, so that the next deploy applies it once', async () => {
    const migrate = (await loadMigrators())[tool]
    const { url, pool } = await createDatabase()
    await pool.query('create table prices as select 5 as price')
    const migrations = [...(await printAllFeatures('--migration')), 'update prices set price = price * 100']

    await expect(migrate(url, [...migrations, 'select 1 / 0'])).rejects.toThrow('select 1 / 0')
    expect((await pool.query('table prices')).rows).toEqual([{ price: 5 }])
    expect((await pool.query("select from pg_namespace where nspname = 'holdfast'")).rows).toEqual([])

    await migrate(url, migrations)
    expect((await pool.query('table prices')).rows).toEqual([{ price: 500 }])
  })

  it('installs the same objects as the default script', async () => {
    const migrate = (await loadMigrators())[tool]
    const scripted = await createDatabase()
    const migrated = await createDatabase()

    for (const script of await printAllFeatures()) await scripted.pool.query(script)
    await migrate(migrated.url, await printAllFeatures('--migration'))

    const dump = dumpHoldfastSchema(migrated.url)
    expect(dump).toContain('CREATE POLICY holdfast ON holdfast.holdfast_record')
    expect(dump).toBe(dumpHoldfastSchema(scripted.url))
  })
})

describe.each(FEATURES)('schema postgres for $feature', ({ flags }) => {
  const tablesIn = (schema: string) => fixture.server.sql('select from pg_tables where schemaname = $1', [schema])

  it('commits by default, and says so in a comment without quotes, delimiters or placeholders', async () => {
    const schema = uniqueName('committed')
    const script = await printSql('--schema', schema, ...flags)

    await fixture.server.sql(`begin; ${script} rollback`)

    expect(await tablesIn(schema)).not.toEqual([])
    const [, comment] = script.split('\n')
    expect(comment).toMatch(/^-- .*commits.*--migration/)
    expect(comment).not.toMatch(/[?;$'"`:]/)
  })

  it('with --migration is a single statement, even if a name contains its dollar quote', async () => {
    const schema = uniqueName('$holdfast$')
    const migration = await printSql('--schema', schema, '--migration', ...flags)

    // Postgres rejects a prepared query that has several statements.
    await fixture.createPool().query({ name: 'migration', text: migration })

    expect(await tablesIn(schema)).not.toEqual([])
    expect(migration).not.toContain('--migration')
  })
})

it('postgresSchema and postgresRecordsSchema return the default scripts', async () => {
  expect(postgresSchema()).toBe(await printSql())
  expect(postgresRecordsSchema()).toBe(await printSql('--records'))
})

it.each(['mysql', 'mariadb'])('schema %s --migration is a usage error that names the alternative', async (database) => {
  const result = await runCliInProcess(createWorkspace(), 'schema', database, '--migration')

  expect(result).toMatchObject({ code: 64, stdout: '', stderr: expect.stringContaining('install script') })
})
