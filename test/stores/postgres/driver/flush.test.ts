// With `synchronous_commit = off`, a crash forgets the latest commits. Here, a deferred trigger logs the value of that
// setting at each commit that changes a lease or a record, which is the value that Postgres acts on.
import type pg from 'pg'
import { beforeAll, beforeEach, expect, it } from 'vitest'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { type PostgresRecords, type PostgresStore, postgresRecords } from '../../../../src/stores/postgres/index.js'
import { disablePruning } from '../../shared/without-pruning.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()
let pool: pg.Pool
let store: PostgresStore
let records: PostgresRecords

beforeAll(async () => {
  pool = fixture.createPool({ options: '-c synchronous_commit=off', max: 1 })
  store = fixture.createStore({}, pool)
  records = fixture.closeAfterSuite(postgresRecords(pool))
  await store.install()
  await records.install()

  const triggerOn = (table: string) => `create constraint trigger log_commit after insert or update on ${table}
    initially deferred for each row execute function log_commit()`
  await fixture.server.sql(`create table commit_log (setting text);
    create function log_commit() returns trigger language plpgsql as
      $$ begin insert into commit_log values (current_setting('synchronous_commit')); return null; end $$;
    ${triggerOn('holdfast_lease')}; ${triggerOn('holdfast_record')}`)
})
beforeEach(() => void disablePruning())

async function readCommitSettings(operation: () => Promise<unknown>): Promise<unknown[]> {
  await fixture.server.sql('truncate commit_log')
  await operation()
  return (await fixture.server.sql('select distinct setting from commit_log')).map(({ setting }) => setting)
}

const begin = (key: string) =>
  records.begin({ ...makeAcquireRequest(key, 'a'), fingerprint: 'f', retentionMs: HOUR_MS, takeOver: false })
const saveResult = (key: string) => records.finish({ key, claim: 'a' }, { is: 'returned', text: '1' }, HOUR_MS)
const batchKeys = (key: string) => [1, 2, 3].map((i) => `${key} ${i}`)

/** `key` has a lease and a running record. Its `batchKeys` have running records too. */
const OPERATIONS: Record<string, (key: string) => Promise<unknown>> = {
  'an acquire': () => acquireOrThrow(store, uniqueName(), 'a'),
  'a renewal': (key) => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]),
  'a last renewal': (key) => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS, last: true }]),
  'a claim': () => begin(uniqueName()),
  'a batch of claims': () => Promise.all(batchKeys(uniqueName()).map(begin)),
  "a claim's renewal": (key) => records.extend({ key, claim: 'a' }, HOUR_MS, HOUR_MS),
  'a result': saveResult,
  'a batch of results': (key) => Promise.all(batchKeys(key).map(saveResult)),
  'an unknown outcome': (key) => records.finish({ key, claim: 'a' }, { is: 'unknown' }, HOUR_MS),
}

it.each(Object.entries(OPERATIONS))('%s waits for the disk, but not for a standby', async (_, operate) => {
  const key = uniqueName()
  await acquireOrThrow(store, key, 'a')
  await Promise.all([key, ...batchKeys(key)].map(begin))

  expect(await readCommitSettings(() => operate(key))).toEqual(['local'])
  expect((await pool.query('show synchronous_commit')).rows).toEqual([{ synchronous_commit: 'off' }])
})

it('a release does not wait for the disk', async () => {
  const key = uniqueName()
  await acquireOrThrow(store, key, 'a')

  expect(await readCommitSettings(() => store.release(makeGrant(key, 'a')))).toEqual(['off'])
})

it("onceInTransaction keeps the setting of the application's transaction", async () => {
  const tx = await fixture.connect()
  await tx.query('set synchronous_commit = off; begin')
  const runAndCommit = async () => {
    await onceInTransaction(tx, records, { key: uniqueName(), fingerprint: 'f' }, () => 'paid')
    await tx.query('commit')
  }

  expect(await readCommitSettings(runAndCommit)).toEqual(['off'])
})

it('an acquire keeps a setting that waits for a standby', async () => {
  const strictStore = fixture.createStore({}, fixture.createPool({ options: '-c synchronous_commit=remote_apply' }))

  expect(await readCommitSettings(() => acquireOrThrow(strictStore, uniqueName(), 'a'))).toEqual(['remote_apply'])
})
