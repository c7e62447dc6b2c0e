// How the SQLite store keeps the holders of a key with a `limit`. The rule itself is in the conformance suite.
import assert from 'node:assert/strict'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { createFaultyDriver, makeAcquireRequest, makeGrant, type SqliteCase } from '../harness.js'

const renewal = (claim: string) => ({ key: 'k', claim, ttlMs: 60_000 })

export const limitCases: readonly SqliteCase[] = [
  {
    name: 'a version without limit sees a shared key as held until its last holder expires, and can revoke it',
    async run({ createStore: open, connect: raw }) {
      const store = open({ clock: new VirtualClock() })
      await store.acquire(makeAcquireRequest('k', 'a', { limit: 2, ttlMs: 9_000 }))
      await store.acquire(makeAcquireRequest('k', 'b', { limit: 2, ttlMs: 5_000 }))
      const db = raw()
      assert.equal(
        db.prepare("SELECT 1 FROM holdfast_lease WHERE claim <> '' AND expires_ms = at_ms + 9000").all().length,
        1,
      )
      db.exec('UPDATE holdfast_lease SET revoked = 1')
      const revoked = { is: 'lost', reason: 'revoked' }
      assert.deepEqual(await store.renew(['a', 'b'].map(renewal)), [revoked, revoked])
    },
  },
  {
    name: 'renewing fifty holders of one key writes its row once',
    async run({ createStore: open, Database }) {
      let saves = 0
      const counting = createFaultyDriver(Database, (sql) => {
        if (sql.startsWith('REPLACE')) saves++
      })
      const store = open({ Database: counting, clock: new VirtualClock() })
      const claims = Array.from({ length: 50 }, (_, i) => `claim ${i}`)
      await Promise.all(claims.map((claim) => store.acquire(makeAcquireRequest('k', claim, { limit: 50 }))))
      saves = 0
      await store.renew(claims.map(renewal))
      assert.equal(saves, 1)
      const remainingMs = (await store.inspect('k'))?.holders?.map((holder) => holder.remainingMs)
      assert.deepEqual(remainingMs, Array(50).fill(60_000))
    },
  },
  {
    name: 'a release on another connection wakes only the waiter that has room',
    async run({ createStore: open }) {
      const clock = new VirtualClock()
      const [one, other] = [open({ clock }), open({ clock })]
      const woken: string[] = []
      for (const claim of ['a', 'b', 'c', 'd'])
        await one.acquire(makeAcquireRequest('k', claim, { limit: 2, queue: { pollMs: 9_000 } }))
      for (const claim of ['c', 'd']) {
        const watch = other.watch('k', { claim, signal: new AbortController().signal })[Symbol.asyncIterator]()
        void watch.next().then(() => woken.push(claim))
      }
      await clock.advance(20)
      assert.equal(woken.length, 0)
      await one.release(makeGrant('k', 'a'))
      await clock.advance(20)
      assert.deepEqual(woken, ['c'])
    },
  },
  {
    name: 'the claim that marks a shared key is refused',
    run: ({ createStore: open }) =>
      assert.rejects(open().acquire(makeAcquireRequest('k', '#shared')), /claim is reserved/),
  },
]
