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

const bench = PostgresFixture.forSuite()

/** A database that logs its DDL, with a role `guest` that may use all tables and create nothing. */
async function database() {
  const name = uniqueName('install')
  await bench.server.sql(`create database ${name}`)
  const url = bench.server.url.replace(/postgres$/, name)
  const owner = bench.createPool({}, url)
  await owner.query(`create role ${name}; revoke create on schema public from public;
    do 'begin create role anon; exception when duplicate_object then null; end';
    alter default privileges grant select, insert, update, delete on tables to ${name}, anon;
    create table ddl (tag text);
    create function log_ddl() returns event_trigger language plpgsql as 'begin insert into public.ddl values (tg_tag); end';
    create event trigger log_ddl on ddl_command_start execute function log_ddl()`)
  async function ddlOf(step: () => Promise<unknown>): Promise<string[]> {
    await owner.query('delete from ddl')
    await step()
    return (await owner.query('select tag from ddl')).rows.map(({ tag }) => tag)
  }
  return { url, owner, guest: bench.createPool({ options: `-c role=${name}` }, url), ddlOf }
}

async function changeFunction(pool: pg.Pool, name: string): Promise<void> {
  const { rows } = await pool.query('select pg_get_functiondef(oid) as text from pg_proc where proname = $1', [name])
  await pool.query(rows[0].text.replace(/^begin$/m, 'begin perform 1;'))
}

describe.each<[string, (pool: pg.Pool) => Promise<void>, string]>([
  ['holdfast_lease', (pool) => bench.createStore({}, pool).install(), 'holdfast schema postgres'],
  ['holdfast_record', (pool) => postgresRecords(pool).install(), 'holdfast schema postgres --records'],
])('the installation of %s', (table, install, command) => {
  it('names the command if a privilege is missing, and runs no DDL once everything exists', async () => {
    const [{ owner, guest, ddlOf }, printed] = [await database(), captureWarnings()]
    await expect(install(guest)).rejects.toThrow(new RegExp(`missing privileges.*\`${command}\` prints`))
    expect(await ddlOf(() => install(owner))).toContain('CREATE TABLE')
    expect(await ddlOf(() => Promise.all([install(owner), install(guest)]))).toEqual([])
    expect(printed).toEqual([])
  })

  it('restores row security, or warns if it may not', async () => {
    const [{ owner, guest, ddlOf }, printed] = [await database(), captureWarnings()]
    await install(owner)
    await owner.query(`alter table ${table} disable row level security`)
    await install(guest)
    expect(printed).toEqual([expect.stringContaining(`HOLDFAST_SCHEMA_OUTDATED: could not close ${table} `)])
    expect(await ddlOf(() => install(owner))).toContain('ALTER TABLE')
    expect(await ddlOf(() => install(owner))).toEqual([])
  })
})

it('install() adds a missing marker if it may, and a missing function', async () => {
  const { owner, guest, ddlOf } = await database()
  await Promise.all([postgresRecords(owner).install(), bench.createStore({}, owner).install()])
  const { rows } = await owner.query("select proname from pg_proc where proname like 'holdfast%installed'")
  await owner.query(`drop function ${rows[0].proname}, holdfast_lease_v2_acquire`)
  await postgresRecords(guest).install()
  expect(await ddlOf(() => postgresRecords(owner).install())).toEqual(['CREATE FUNCTION'])
  await expect(bench.createStore({}, guest).install()).rejects.toThrow('missing privileges')
  await bench.createStore({}, owner).install()
  await acquireOrThrow(bench.createStore({ migrate: false }, guest), 'k', 'a')
})

it('the second start of a journal and a change log runs no DDL', async () => {
  const { owner, ddlOf } = await database()
  await owner.query('create table users (id int)')
  async function start(): Promise<void> {
    const cache = createCache()
    await cache.follow(postgresChanges(owner), { users: () => {} })
    await cache.namespace('seen', { writeBehind: postgresJournal(owner, { save: async () => {} }) }).set('a', 1)
    await cache.close()
  }
  expect(await ddlOf(start)).toContain('CREATE TRIGGER')
  expect(await ddlOf(start)).toEqual([])
})

it('only an install() of their owner replaces functions with another body or other settings', async () => {
  const [{ owner, guest, ddlOf }, printed] = [await database(), captureWarnings()]
  await bench.createStore({}, owner).install()
  await changeFunction(owner, 'holdfast_lease_v2_has_room')
  await owner.query(
    `alter function holdfast_lease_v2_prune reset all; alter function holdfast_lease_v2_look set search_path = ''`,
  )
  expect(await ddlOf(() => acquireOrThrow(bench.createStore({}, owner), 'k', 'a', { limit: 2 }))).toEqual([])
  await bench.createStore({}, guest).install()
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_SCHEMA_OUTDATED.*has_room.*`holdfast schema postgres`/)])
  expect(await ddlOf(() => bench.createStore({}, owner).install())).toEqual(['CREATE FUNCTION', 'CREATE FUNCTION'])

  await changeFunction(owner, 'holdfast_lease_v2_has_room')
  await Promise.all([1, 2, 3, 4].map(() => bench.createStore({}, owner).install()))
  expect(await ddlOf(() => bench.createStore({}, owner).install())).toEqual([])
})

it('a function whose body the role may not read counts as current', async () => {
  const [{ owner, guest }, printed] = [await database(), captureWarnings()]
  await bench.createStore({}, owner).install()
  await changeFunction(owner, 'holdfast_lease_v2_wake')
  await owner.query(
    'revoke select on pg_proc from public; grant select (oid, proname, pronamespace) on pg_proc to public',
  )
  await bench.createStore({}, guest).install()
  expect(printed).toEqual([])
})

it('doctor names changed functions until its command has run, also from a file with CRLF', async () => {
  const { owner, url } = await database()
  const names = { schema: `it's -- "ours"`, table: 'a as b' }
  await bench.createStore(names, owner).install()
  const { rowCount } = await owner.query("select from pg_proc where proname like 'a as b%'")
  expect(parseFunctions(postgresSchema(names))).toHaveLength(Number(rowCount))
  await postgresFence({ schema: names.schema }).install(owner)
  for (const name of ['a as b_v2_has_room', 'holdfast_fence']) await changeFunction(owner, name)
  const storeUrl = `${url}?holdfast.schema=${encodeURIComponent(names.schema)}&holdfast.table=a%20as%20b`
  const before = await readRoutineFindings(storeUrl)
  expect(before.findings).toMatchObject([
    { level: 'note', advice: expect.stringContaining(': a as b_v2_has_room. This is expected after upgrading') },
    { level: 'note', advice: expect.stringContaining(': holdfast_fence.') },
  ])
  for (const finding of before.findings) {
    const input = (await readAdvisedSql(finding)).replaceAll('\n', '\r\n')
    execFileSync(programPath('psql'), ['-v', 'ON_ERROR_STOP=1', url], { input })
  }
  expect(await readRoutineFindings(storeUrl)).toMatchObject({
    code: before.code,
    findings: [{ read: 'up to date' }, { read: 'up to date' }],
  })
})
