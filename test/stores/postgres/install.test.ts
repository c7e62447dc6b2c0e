// `install()` changes only what is missing or outdated, and `doctor` names the functions that differ.
import { execFileSync } from 'node:child_process'
import type pg from 'pg'
import { describe, expect, it } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { parseFunctions } from '../../../src/stores/postgres/driver/functions.js'
import {
  postgresChanges,
  postgresFence,
  postgresJournal,
  postgresRecords,
  postgresSchema,
} from '../../../src/stores/postgres/index.js'
import { readAdvisedSql, readRoutineFindings } from '../../cli/doctor/routines.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { programPath } from '../../servers/programs.js'
import { acquireOrThrow, PostgresFixture, uniqueName } from './harness.js'

const fixture = PostgresFixture.forSuite()

/**
 * Creates a database that logs its DDL. The `guest` pool has a role that may use all tables but create nothing. The
 * role `anon` stands for an HTTP API such as Supabase's, from which Holdfast hides its tables with row security.
 */
async function createDatabase() {
  const name = uniqueName('install')
  await fixture.server.sql(`create database ${name}`)
  const url = fixture.server.url.replace(/postgres$/, name)
  const owner = fixture.createPool({}, url)
  await owner.query(`create role ${name}; revoke create on schema public from public;
    do 'begin create role anon; exception when duplicate_object then null; end';
    alter default privileges grant select, insert, update, delete on tables to ${name}, anon;
    create table ddl (tag text);
    create function log_ddl() returns event_trigger language plpgsql as 'begin insert into public.ddl values (tg_tag); end';
    create event trigger log_ddl on ddl_command_start execute function log_ddl()`)

  /** Returns the command tags, such as `CREATE TABLE`, of the DDL that `step` runs. */
  async function captureDdl(step: () => Promise<unknown>): Promise<string[]> {
    await owner.query('delete from ddl')
    await step()
    return (await owner.query('select tag from ddl')).rows.map(({ tag }) => tag)
  }
  return { url, owner, guest: fixture.createPool({ options: `-c role=${name}` }, url), captureDdl }
}

/** Adds a harmless statement to a stored function, so that it differs from the shipped one. */
async function changeFunctionBody(pool: pg.Pool, name: string): Promise<void> {
  const { rows } = await pool.query('select pg_get_functiondef(oid) as text from pg_proc where proname = $1', [name])
  await pool.query(rows[0].text.replace(/^begin$/m, 'begin perform 1;'))
}

describe.each<[string, (pool: pg.Pool) => Promise<void>, string]>([
  ['holdfast_lease', (pool) => fixture.createStore({}, pool).install(), 'holdfast schema postgres'],
  ['holdfast_record', (pool) => postgresRecords(pool).install(), 'holdfast schema postgres --records'],
])('installing %s', (table, install, command) => {
  it('install() names the CLI command if a privilege is missing, and runs no DDL once everything exists', async () => {
    const { owner, guest, captureDdl } = await createDatabase()
    const warnings = captureWarnings()

    await expect(install(guest)).rejects.toThrow(new RegExp(`missing privileges.*\`${command}\` prints`))
    expect(await captureDdl(() => install(owner))).toContain('CREATE TABLE')

    expect(await captureDdl(() => Promise.all([install(owner), install(guest)]))).toEqual([])
    expect(warnings).toEqual([])
  })

  it('install() enables row security again, or warns if its role may not', async () => {
    const { owner, guest, captureDdl } = await createDatabase()
    const warnings = captureWarnings()
    await install(owner)
    await owner.query(`alter table ${table} disable row level security`)

    await install(guest)
    expect(warnings).toEqual([expect.stringContaining(`HOLDFAST_SCHEMA_OUTDATED: could not close ${table} `)])

    expect(await captureDdl(() => install(owner))).toContain('ALTER TABLE')
    expect(await captureDdl(() => install(owner))).toEqual([])
  })
})

// A marker is an empty function that proves that a table once existed.
it('install() adds a missing marker or function, and without privileges fails only for the function', async () => {
  const { owner, guest, captureDdl } = await createDatabase()
  await Promise.all([postgresRecords(owner).install(), fixture.createStore({}, owner).install()])
  const { rows: markers } = await owner.query("select proname from pg_proc where proname like 'holdfast%installed'")
  await owner.query(`drop function ${markers[0].proname}, holdfast_lease_v2_acquire`)

  // The records are missing only their marker.
  await postgresRecords(guest).install()
  expect(await captureDdl(() => postgresRecords(owner).install())).toEqual(['CREATE FUNCTION'])

  // The lease store is missing a function that it needs.
  await expect(fixture.createStore({}, guest).install()).rejects.toThrow('missing privileges')
  await fixture.createStore({}, owner).install()
  await acquireOrThrow(fixture.createStore({ migrate: false }, guest), 'k', 'a')
})

it('the second start of a cache with a journal and a change log runs no DDL', async () => {
  const { owner, captureDdl } = await createDatabase()
  await owner.query('create table users (id int)')
  async function startAndCloseCache(): Promise<void> {
    const cache = createCache()
    await cache.follow(postgresChanges(owner), { users: () => {} })
    await cache.namespace('seen', { writeBehind: postgresJournal(owner, { save: async () => {} }) }).set('a', 1)
    await cache.close()
  }

  expect(await captureDdl(startAndCloseCache)).toContain('CREATE TRIGGER')
  expect(await captureDdl(startAndCloseCache)).toEqual([])
})

it('functions whose body or settings differ are replaced only when their owner calls install()', async () => {
  const { owner, guest, captureDdl } = await createDatabase()
  const warnings = captureWarnings()
  await fixture.createStore({}, owner).install()
  await changeFunctionBody(owner, 'holdfast_lease_v2_has_room')
  // `prune` loses its shipped settings. `look` only gains a search_path, which the comparison ignores.
  await owner.query(
    `alter function holdfast_lease_v2_prune reset all; alter function holdfast_lease_v2_look set search_path = ''`,
  )

  // Neither an acquire nor another role's install() replaces them.
  expect(await captureDdl(() => acquireOrThrow(fixture.createStore({}, owner), 'k', 'a', { limit: 2 }))).toEqual([])
  await fixture.createStore({}, guest).install()
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_SCHEMA_OUTDATED.*has_room.*`holdfast schema postgres`/)])

  expect(await captureDdl(() => fixture.createStore({}, owner).install())).toEqual([
    'CREATE FUNCTION',
    'CREATE FUNCTION',
  ])

  // Concurrent installations all succeed, and leave nothing to replace.
  await changeFunctionBody(owner, 'holdfast_lease_v2_has_room')
  await Promise.all([1, 2, 3, 4].map(() => fixture.createStore({}, owner).install()))
  expect(await captureDdl(() => fixture.createStore({}, owner).install())).toEqual([])
})

it('install() does not warn about a changed function if its role may not read function bodies', async () => {
  const { owner, guest } = await createDatabase()
  const warnings = captureWarnings()
  await fixture.createStore({}, owner).install()
  await changeFunctionBody(owner, 'holdfast_lease_v2_wake')
  await owner.query(
    'revoke select on pg_proc from public; grant select (oid, proname, pronamespace) on pg_proc to public',
  )

  await fixture.createStore({}, guest).install()

  expect(warnings).toEqual([])
})

it('doctor names changed functions until its advised SQL has run, even with CRLF line endings', async () => {
  const { owner, url } = await createDatabase()
  // These names need quoting in SQL and in the shell, and look like SQL syntax to a careless parser.
  const names = { schema: `it's -- "ours"`, table: 'a as b' }
  await fixture.createStore(names, owner).install()
  const { rowCount: functionCount } = await owner.query("select from pg_proc where proname like 'a as b%'")
  expect(parseFunctions(postgresSchema(names))).toHaveLength(Number(functionCount))

  await postgresFence({ schema: names.schema }).install(owner)
  for (const name of ['a as b_v2_has_room', 'holdfast_fence']) await changeFunctionBody(owner, name)
  const storeUrl = `${url}?holdfast.schema=${encodeURIComponent(names.schema)}&holdfast.table=a%20as%20b`
  const firstReport = await readRoutineFindings(storeUrl)
  expect(firstReport.findings).toMatchObject([
    { level: 'note', advice: expect.stringContaining(': a as b_v2_has_room. This is expected after upgrading') },
    { level: 'note', advice: expect.stringContaining(': holdfast_fence.') },
  ])

  for (const finding of firstReport.findings) {
    const input = (await readAdvisedSql(finding)).replaceAll('\n', '\r\n')
    execFileSync(programPath('psql'), ['-v', 'ON_ERROR_STOP=1', url], { input })
  }
  expect(await readRoutineFindings(storeUrl)).toMatchObject({
    code: firstReport.code,
    findings: [{ read: 'up to date' }, { read: 'up to date' }],
  })
})
