// An outage or a lock can make the repair of a change log fail, even if there is nothing to repair. The follower warns
// of outdated triggers only if they really are.
import { expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import { type PostgresChangesOptions, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { type CacheFixture, useServers } from '../../../cache/patterns/fixture.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'

const createFixture = useServers()

/** Repeats of a warning are counted instead of printed, so each test follows a table of its own. */
async function setUp() {
  const fixture = await createFixture()
  const table = fixture.prefix
  await fixture.pool.query(`create table ${table} (id int, n int)`)
  const openLog = (options?: PostgresChangesOptions) =>
    (postgresChanges(fixture.pool, options) as ChangeSourceBackend).open([table])
  return { fixture, table, openLog, warnings: captureWarningsWithCode('HOLDFAST_TRIGGERS_OUTDATED') }
}

/** Runs `sql` in a transaction, and leaves that open. */
async function beginTransaction({ pool }: CacheFixture, sql: string) {
  const connection = await pool.connect()
  onTestFinished(() => connection.release(true))
  await connection.query(`begin; ${sql}`)
  return connection
}

/** Ends the connection of the repair's first step, which is waiting for the lock that each step takes. */
async function interrupt(fixture: CacheFixture, repair: () => Promise<unknown>): Promise<void> {
  const lockKeySql = new CacheTables(fixture.pool, 'public', 'holdfast_changes', 'a test').lockKeySql('create')
  const blocker = await beginTransaction(fixture, `select pg_advisory_xact_lock(${lockKeySql})`)
  const repairing = repair()

  const waitingSteps = "pg_locks where locktype = 'advisory' and not granted"
  await waitUntil('the step waits', () => fixture.count(waitingSteps))
  await blocker.query(`select pg_terminate_backend(pid) from ${waitingSteps}`)
  await blocker.query('rollback')
  await repairing
}

it.each(['triggers', 'replication'] as const)(
  'with %s, a repair that loses its connection does not warn of outdated triggers',
  async (from) => {
    const { fixture, openLog, warnings } = await setUp()
    const log = await openLog({ from })

    await interrupt(fixture, () => log.maintain())

    expect(warnings).toEqual([])
  },
)

it('a repair that loses its connection warns if the trigger function is outdated, even after an earlier failure', async () => {
  const { fixture, openLog, warnings } = await setUp()
  const log = await openLog()
  await interrupt(fixture, () => log.maintain())

  await fixture.pool.query(`create or replace function holdfast_changes_record() returns trigger language plpgsql
    as 'begin return null; end'`)
  await interrupt(fixture, () => log.maintain())

  expect(warnings).toHaveLength(1)
})

it('a follower warns at its start if a lock keeps it from switching a trigger to the chosen columns', async () => {
  const { fixture, table, openLog, warnings } = await setUp()
  // The second start switches the trigger to whole rows, and leaves the function for the chosen columns.
  const options = { columns: { [table]: ['id'] } }
  await openLog(options)
  await openLog()
  await beginTransaction(fixture, `insert into ${table} values (1)`)

  await openLog(options)

  expect(warnings).toEqual([expect.stringContaining('locked')])
})
