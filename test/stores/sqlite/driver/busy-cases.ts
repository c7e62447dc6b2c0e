// Successful writes are committed, also after BUSY errors. libsql leaves a prepared statement unfinished after BUSY.
// Later writes outside a transaction then succeed, but are silently rolled back when the connection closes.
import assert from 'node:assert/strict'
import { StoreError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import { sqliteFence, sqliteTransactionRecords } from '../../../../src/stores/sqlite/index.js'
import {
  makeAcquireRequest,
  makeGrant,
  measureLongestBlockMs,
  type SqliteCase,
  type SqliteFixture,
} from '../harness.js'

/** A call on the fast path that gets BUSY until it times out. */
const givenUp = (error: unknown) => error instanceof StoreError && error.outcome === 'none'

/** The application has begun a transaction on `db`, while `other` has the write lock. The key `paid` has a result. */
function lockedShop({ connect: raw }: SqliteFixture) {
  const [db, other, fence, records] = [raw(), raw(), sqliteFence(), sqliteTransactionRecords()]
  const calls = {
    admit: (key: string) => fence.admit(db, makeGrant(key, 'a')),
    onceInTransaction: (key: string) => onceInTransaction(db, records, { key, fingerprint: 'f' }, () => 'receipt'),
  }
  db.exec('PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 0; CREATE TABLE orders (id INTEGER)')
  fence.transaction(db, makeGrant('paid', 'a'), () => calls.onceInTransaction('paid'))
  other.exec('BEGIN IMMEDIATE')
  db.exec('BEGIN')
  return { db, other, calls }
}

export const busyCases: SqliteCase[] = [
  ...(['admit', 'onceInTransaction'] as const).map(
    (call): SqliteCase => ({
      name: `the application's writes are committed after ${call} has failed as busy`,
      run(fixture) {
        const { db, other, calls } = lockedShop(fixture)
        assert.throws(() => calls[call]('new'), /locked/)
        db.exec('ROLLBACK')
        other.exec('COMMIT')
        db.prepare('INSERT INTO orders VALUES (1)').run()
        assert.equal(other.prepare('SELECT id FROM orders').all().length, 1)
      },
    }),
  ),
  {
    name: 'onceInTransaction replays a result while another connection has the write lock',
    run(fixture) {
      assert.equal(lockedShop(fixture).calls.onceInTransaction('paid'), 'receipt')
    },
  },
  {
    name: 'G1 a release that follows an acquire refused as busy is committed, as others see and after closing',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      const other = open()
      await store.acquire(makeAcquireRequest('a', 'first'))
      const blocker = raw()
      blocker.exec('BEGIN IMMEDIATE')
      await assert.rejects(store.acquire(makeAcquireRequest('b', 'second'), { timeoutMs: 20 }), givenUp)
      blocker.exec('COMMIT')
      assert.equal((await store.release(makeGrant('a', 'first'))).is, 'released')
      assert.equal((await other.inspect('a'))?.state, 'free')
      await store.close()
      assert.equal((await other.acquire(makeAcquireRequest('a', 'third'))).is, 'granted')
    },
  },
  {
    name: 'a grant that follows BUSY errors is committed, so other connections are refused',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      const other = open()
      const blocker = raw()
      for (let round = 0; round < 5; round++) {
        blocker.exec('BEGIN IMMEDIATE')
        const refused = [
          store.acquire(makeAcquireRequest('x', `x${round}`), { timeoutMs: 20 }),
          store.acquire(makeAcquireRequest('y', `y${round}`), { timeoutMs: 20 }),
          store.release(makeGrant('z', `z${round}`), { timeoutMs: 20 }),
        ]
        for (const step of refused) await assert.rejects(step, givenUp)
        blocker.exec('COMMIT')
        assert.equal((await store.acquire(makeAcquireRequest(`key ${round}`, 'mine'))).is, 'granted')
        assert.equal((await other.acquire(makeAcquireRequest(`key ${round}`, 'theirs'))).is, 'held')
      }
      await store.close()
      for (let round = 0; round < 5; round++) assert.equal((await other.inspect(`key ${round}`))?.claim, 'mine')
    },
  },
  {
    name: 'control: the busy handler of SQLite blocks the event loop, and fails a transaction that has read',
    async run({ createStore: open, connect: raw, path }) {
      await open().acquire(makeAcquireRequest('k', 'a'))
      const blocker = raw()
      const naive = raw(path)
      naive.exec('PRAGMA busy_timeout = 800')
      blocker.exec('BEGIN IMMEDIATE')
      const blockedMs = await measureLongestBlockMs(async () => {
        assert.throws(() => naive.exec('BEGIN IMMEDIATE'))
      })
      blocker.exec('COMMIT')
      assert.ok(blockedMs >= 700, `the event loop stood still for ${blockedMs} ms only`)

      naive.exec('PRAGMA busy_timeout = 20000')
      naive.exec('BEGIN')
      naive.prepare('SELECT token FROM holdfast_lease').all()
      blocker.exec("UPDATE holdfast_lease SET holder = 'another'")
      const startMs = performance.now()
      assert.throws(() => naive.exec("UPDATE holdfast_lease SET holder = 'naive'"))
      assert.ok(performance.now() - startMs < 10_000, 'refused at once, in spite of the timeout')
      naive.exec('ROLLBACK')
    },
  },
]
