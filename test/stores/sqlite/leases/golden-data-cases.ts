// Data that the first release has written must stay readable. The samples in golden/ are never updated.
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { systemClock } from '../../../../src/core/clock.js'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { sqliteFence, sqliteRecords, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import { makeAcquireRequest, makeGrant, type SqliteCase } from '../harness.js'

const readSample = (name: string) => readFileSync(new URL(`../golden/stored-${name}.sql`, import.meta.url), 'utf8')

/** Stands still shortly after the samples were written. */
const clock = { ...systemClock, wallMs: () => 1_797_618_910_000 }
/** The token of the lease on `held/plain`. The other tokens are compared by their distance from it. */
const BASE_TOKEN = 1_797_618_907_519_000
const recordKey = (name: string) => `tenant%3A7:POST /payments:${name}`

export const goldenDataCases: readonly SqliteCase[] = [
  {
    name: 'the leases of the first release are read without changing the file, and acquire and release work on them',
    async run({ createStore, connect }) {
      const db = connect()
      db.exec(readSample('leases'))
      // `data_version` changes when another connection commits.
      const readDataVersion = () => (db.prepare('PRAGMA data_version').get() as { data_version: number }).data_version
      const dataVersionBefore = readDataVersion()

      const store = createStore({ clock })
      const listed = []
      for await (const { key, state, claim, token, revoked, meta, waiters } of store.list({ free: true }))
        listed.push([key, state, claim, token - BASE_TOKEN, revoked, meta, waiters.length])

      // key, state, claim, token - BASE_TOKEN, revoked, meta, number of waiters
      assert.deepEqual(listed, [
        ['free/released', 'free', '', 16_000, false, null, 0],
        ['free/withdrawn', 'free', '', 1_001, false, null, 0],
        ['held/plain', 'held', 'claim-plain', 0, false, { job: 'nightly', tries: [1, 2.5, null] }, 0],
        ['held/revoked', 'held', 'claim-revoked', 2, true, null, 0],
        ['held/second', 'held', 'claim-now', 15_000, false, null, 0],
        ['held/waited-for', 'held', 'claim-first', 4, false, null, 2],
        ['odd/\u00c9 e\u0301 {x} %41 _`\'"\\ $1 ?', 'held', 'claim-odd', 1, false, 'small', 0],
      ])
      assert.equal(readDataVersion(), dataVersionBefore)

      /** Returns `granted`, or the reason for the refusal. */
      const acquire = async (key: string, claim: string, limit = 1) => {
        const answer = await store.acquire(makeAcquireRequest(key, claim, { limit }))
        return answer.is === 'held' ? answer.because : answer.is
      }

      // Claims that had ended are still remembered, and an exclusive lease keeps out a request with a limit.
      assert.equal(await acquire('free/withdrawn', 'claim-late'), 'ended')
      assert.equal(await acquire('held/second', 'claim-before'), 'ended')
      assert.equal(await acquire('held/plain', 'new', 5), 'held')

      // The stored queue still applies, so a released key is reserved for its first waiter.
      assert.deepEqual(await store.release(makeGrant('held/waited-for', 'claim-first')), { is: 'released' })
      assert.equal(await acquire('held/waited-for', 'new', 5), 'reserved')
      assert.equal(await acquire('held/waited-for', 'claim-next'), 'granted')

      // An old row can become a shared key.
      for (const claim of ['a', 'b']) assert.equal(await acquire('free/released', claim, 2), 'granted')
    },
  },
  {
    name: 'the idempotency records of the first release keep their results',
    async run({ connect, path, Database }) {
      connect().exec(readSample('leases'))
      const records = sqliteRecords({ path, Database, clock })
      const fingerprint = 'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce'
      const retry = { fingerprint, claim: 'new', holder: 'new', takeOver: false, ttlMs: 1_000, retentionMs: 1_000 }

      const answers = []
      for (const name of ['done', 'nothing', 'failed', 'running', 'crashed']) {
        const answer = await records.begin({ ...retry, key: recordKey(name) })
        answers.push(answer.is === 'done' ? answer.end : answer.is)
      }
      await records.close()

      assert.deepEqual(answers, [
        { is: 'returned', text: '{"id":"payment-1","amount":100,"list":[null,true,-0,"é"]}' },
        { is: 'returned', text: '' },
        { is: 'threw', text: '{"name":"CardDeclined","message":"no money","code":402}' },
        'running',
        'unknown',
      ])
    },
  },
  {
    name: 'the fence and the record that the first release wrote into an application database still apply',
    run({ connect }) {
      const db = connect()
      db.exec(readSample('application'))
      const fence = sqliteFence()

      // Another claim is rejected with a lower token, and with the stored token too.
      for (const token of [BASE_TOKEN - 1, BASE_TOKEN])
        assert.throws(() => fence.transaction(db, makeGrant('held/plain', 'other', token)), StaleTokenError)

      // The original grant is admitted, and gets the stored result instead of running the function.
      const options = { key: recordKey('in a transaction'), fingerprint: 'f' }
      const result = fence.transaction(db, makeGrant('held/plain', 'claim-plain', BASE_TOKEN), () =>
        onceInTransaction(db, sqliteTransactionRecords({ clock }), options, () => ({ saved: 0 })),
      )
      assert.deepEqual(result, { saved: 5 })
    },
  },
]
