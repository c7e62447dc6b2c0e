// Strings of several statements inside `fence.transaction`, on pg and postgres.js.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type pg from 'pg'
import postgres3 from 'postgres'
import postgres4 from 'postgres4'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { insertNoteSql, makeUniqueGrant } from '../../shared/sql/lock-waits.js'
import { defineSampleTests, defineScriptTests, SCRIPT_REFUSAL } from '../../shared/sql/script-cases.js'
import { PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()
const hasNote = async (id: string) => (await fixture.server.sql('select from notes where id = $1', [id])).length > 0
const hasSyntax = async (sql: string) => !sql.includes('begin atomic') || fixture.server.isAtLeast(14)

beforeAll(() => fixture.server.sql('create table notes (id text primary key)'))

function writeScript(text: string): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-script-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  writeFileSync(join(folder, 'script.sql'), text)
  return join(folder, 'script.sql')
}

describe('with pg', () => {
  let pool: pg.Pool
  beforeAll(() => {
    pool = fixture.createPool()
  })

  defineScriptTests(
    'postgres',
    (sql) => fence.transaction(pool, makeUniqueGrant(), (tx) => tx.query(sql)),
    hasNote,
    hasSyntax,
  )
  defineSampleTests('postgres', () => fixture.connect(), hasSyntax)
})

describe.each([
  [3, postgres3],
  [4, postgres4 as never as typeof postgres3],
])('with postgres.js %i', (_, postgres) => {
  let sql: postgres3.Sql
  beforeAll(() => {
    sql = postgres(fixture.server.url, { onnotice() {} })
  })
  afterAll(() => sql.end())
  const runFenced = (work: (tx: postgres3.TransactionSql) => PromiseLike<unknown>) =>
    fence.transaction(sql, makeUniqueGrant(), work)

  defineScriptTests('postgres', (text) => runFenced((tx) => tx.unsafe(text)), hasNote, hasSyntax)

  describe('in tx.file', () => {
    defineScriptTests(
      'postgres',
      (text) => {
        const path = writeScript(text)
        return runFenced((tx) => tx.file(path))
      },
      hasNote,
      hasSyntax,
    )
  })

  it.each<[string, (tx: postgres3.TransactionSql) => postgres3.PendingQuery<postgres3.Row[]>]>([
    ['after a name', (tx) => tx`select from ${tx('notes')}; commit`],
    ['in a fragment', (tx) => tx`select 1; ${tx.unsafe('commit')}`],
    ['in a list of fragments', (tx) => tx`${[tx`select 1;`, tx`commit`] as never}`],
  ])("a template's commit %s is rejected", async (_, build) => {
    await expect(runFenced((tx) => build(tx).simple())).rejects.toThrow(SCRIPT_REFUSAL)
  })

  it('a template commits if a name or a fragment splits its text before an END', async () => {
    const id = uniqueName()

    await runFenced(async (tx) => {
      await tx`do $$ begin perform from ${tx('notes')}; end $$`
      await tx`${tx`select case when true then 1`} end`
      await tx.unsafe(insertNoteSql(id))
    })

    expect(await hasNote(id)).toBe(true)
  })
})
