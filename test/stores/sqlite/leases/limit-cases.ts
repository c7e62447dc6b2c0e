// Covers how the SQLite store keeps all holders of a key with a `limit` in one row. The conformance suite tests the
// behavior of `limit` itself.
import assert from 'node:assert/strict'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { createFaultyDriver, makeAcquireRequest, makeGrant, type SqliteCase } from '../harness.js'

const makeRenewRequest = (claim: string) => ({ key: 'k', claim, ttlMs: 60_000 })

export const limitCases: readonly SqliteCase[] = [
  {
    name: 'a Holdfast version without limits sees a shared key as held until its last holder expires, and can revoke it',
    async run({ createStore, connect }) {
      const store = createStore({ clock: new VirtualClock() })
      await store.acquire(makeAcquireRequest('k', 'a', { limit: 2, ttlMs: 9_000 }))
      await store.acquire(makeAcquireRequest('k', 'b', { limit: 2, ttlMs: 5_000 }))

      // Such a version reads and writes only the columns of an exclusive lease.
      const db = connect()
      assert.equal(
        db.prepare("SELECT 1 FROM holdfast_lease WHERE claim <> '' AND expires_ms = at_ms + 9000").all().length,
        1,
      )

      db.exec('UPDATE holdfast_lease SET revoked = 1')
      const revoked = { is: 'lost', reason: 'revoked' }
      assert.deepEqual(await store.renew(['a', 'b'].map(makeRenewRequest)), [revoked, revoked])
    },
  },
  {
    name: 'renewing fifty holders of one key writes its row once',
    async run({ createStore, Database }) {
      let rowWrites = 0
      const CountingDatabase = createFaultyDriver(Database, (sql) => {
        if (sql.startsWith('REPLACE')) rowWrites++
      })
      const store = createStore({ Database: CountingDatabase, clock: new VirtualClock() })
      const claims = Array.from({ length: 50 }, (_, i) => `claim ${i}`)
      await Promise.all(claims.map((claim) => store.acquire(makeAcquireRequest('k', claim, { limit: 50 }))))

      rowWrites = 0
      await store.renew(claims.map(makeRenewRequest))

      assert.equal(rowWrites, 1)
      const remainingMs = (await store.inspect('k'))?.holders?.map((holder) => holder.remainingMs)
      assert.deepEqual(remainingMs, Array(50).fill(60_000))
    },
  },
  {
    name: 'a release on another connection wakes only the first waiter if it frees one permit',
    async run({ createStore }) {
      const clock = new VirtualClock()
      const store = createStore({ clock })
      const watchingStore = createStore({ clock })
      const wokenClaims: string[] = []

      // `a` and `b` get the two permits, and `c` and `d` are queued.
      for (const claim of ['a', 'b', 'c', 'd'])
        await store.acquire(makeAcquireRequest('k', claim, { limit: 2, queue: { pollMs: 9_000 } }))
      for (const claim of ['c', 'd']) {
        const watch = watchingStore.watch('k', { claim, signal: new AbortController().signal })[Symbol.asyncIterator]()
        void watch.next().then(() => wokenClaims.push(claim))
      }

      await clock.advance(20) // The store polls the file every 5 ms.
      assert.equal(wokenClaims.length, 0)

      await store.release(makeGrant('k', 'a'))
      await clock.advance(20)
      assert.deepEqual(wokenClaims, ['c'])
    },
  },
  {
    name: 'acquire rejects the reserved claim #shared, which marks the row of a shared key',
    run: ({ createStore }) =>
      assert.rejects(createStore().acquire(makeAcquireRequest('k', '#shared')), /claim is reserved/),
  },
]
