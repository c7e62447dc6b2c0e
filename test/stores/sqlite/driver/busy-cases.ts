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
  SettableClock,
  type SqliteCase,
  type SqliteFixture,
} from '../harness.js'

const YEAR_MS = 365 * 86_400_000

/** Matches the error of a call that got BUSY until it timed out. */
const isNotApplied = (error: unknown) => error instanceof StoreError && error.outcome === 'none'

/**
 * The application has begun a transaction on `db`, while `blocker` holds the write lock. The idempotency key `paid`
 * already has a result. With `busy_timeout = 0`, a write on `db` fails with BUSY immediately.
 */
function setUpLockedDatabase({ connect }: SqliteFixture) {
  const db = connect()
  const blocker = connect()
  const fence = sqliteFence()
  const records = sqliteTransactionRecords()
  const calls = {
    admit: (key: string) => fence.admit(db, makeGrant(key, 'a')),
    onceInTransaction: (key: string) => onceInTransaction(db, records, { key, fingerprint: 'f' }, () => 'receipt'),
  }

  db.exec('PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 0; CREATE TABLE orders (id INTEGER)')
  fence.transaction(db, makeGrant('paid', 'a'), () => calls.onceInTransaction('paid'))

  blocker.exec('BEGIN IMMEDIATE')
  db.exec('BEGIN')
  return { db, blocker, calls }
}

/** The fence and the records have one old row each. */
function setUpPrunableRows({ connect }: SqliteFixture) {
  const db = connect()
  const clock = new SettableClock()
  const fence = sqliteFence()
  const records = sqliteTransactionRecords({ clock })

  db.exec('PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 0; CREATE TABLE orders (id INTEGER)')
  const oldGrant = makeGrant('paid', 'a', (Date.now() - YEAR_MS) * 1_000)
  fence.transaction(db, oldGrant, () => onceInTransaction(db, records, { key: 'paid', fingerprint: 'f' }, () => 1))
  clock.shiftMs = YEAR_MS

  const prune = { fence: () => fence.prune(db, { olderThanMs: YEAR_MS / 2 }), records: () => records.prune(db) }
  return { db, blocker: connect(), prune }
}

export const busyCases: SqliteCase[] = [
  ...(['admit', 'onceInTransaction'] as const).map(
    (callName): SqliteCase => ({
      name: `the application's writes are committed after ${callName} has failed with BUSY`,
      run(fixture) {
        const { db, blocker, calls } = setUpLockedDatabase(fixture)
        assert.throws(() => calls[callName]('new'), /locked/)
        db.exec('ROLLBACK')
        blocker.exec('COMMIT')

        db.prepare('INSERT INTO orders VALUES (1)').run()

        assert.equal(blocker.prepare('SELECT id FROM orders').all().length, 1)
      },
    }),
  ),
  ...(['fence', 'records'] as const).flatMap((owner) =>
    ['inside', 'outside'].map(
      (where): SqliteCase => ({
        name: `the application's writes are committed after ${owner}.prune has failed with BUSY ${where} a transaction`,
        run(fixture) {
          const { db, blocker, prune } = setUpPrunableRows(fixture)
          blocker.exec('BEGIN IMMEDIATE')
          if (where === 'inside') db.exec('BEGIN')
          assert.throws(prune[owner], /locked/)
          if (where === 'inside') db.exec('ROLLBACK')
          blocker.exec('COMMIT')

          db.prepare('INSERT INTO orders VALUES (1)').run()

          assert.equal(blocker.prepare('SELECT id FROM orders').all().length, 1)
          assert.equal(prune[owner](), 1)
          blocker.exec('BEGIN IMMEDIATE; COMMIT') // Throws if `prune` has kept the write lock.
        },
      }),
    ),
  ),
  {
    name: 'onceInTransaction replays a result while another connection has the write lock',
    run(fixture) {
      assert.equal(setUpLockedDatabase(fixture).calls.onceInTransaction('paid'), 'receipt')
    },
  },
  {
    name: 'G1 a release after a BUSY error is visible to another store, also after its own store has closed',
    async run({ createStore, connect }) {
      const store = createStore()
      const otherStore = createStore()
      await store.acquire(makeAcquireRequest('a', 'first'))

      const blocker = connect()
      blocker.exec('BEGIN IMMEDIATE')
      await assert.rejects(store.acquire(makeAcquireRequest('b', 'second'), { timeoutMs: 20 }), isNotApplied)
      blocker.exec('COMMIT')

      assert.equal((await store.release(makeGrant('a', 'first'))).is, 'released')
      assert.equal((await otherStore.inspect('a'))?.state, 'free')

      await store.close()
      assert.equal((await otherStore.acquire(makeAcquireRequest('a', 'third'))).is, 'granted')
    },
  },
  {
    name: 'a grant that follows BUSY errors is committed, so another store sees the key as held',
    async run({ createStore, connect }) {
      const store = createStore()
      const otherStore = createStore()
      const blocker = connect()

      for (let round = 0; round < 5; round++) {
        blocker.exec('BEGIN IMMEDIATE')
        const blockedCalls = [
          store.acquire(makeAcquireRequest('x', `x${round}`), { timeoutMs: 20 }),
          store.acquire(makeAcquireRequest('y', `y${round}`), { timeoutMs: 20 }),
          store.release(makeGrant('z', `z${round}`), { timeoutMs: 20 }),
        ]
        for (const call of blockedCalls) await assert.rejects(call, isNotApplied)
        blocker.exec('COMMIT')

        assert.equal((await store.acquire(makeAcquireRequest(`key ${round}`, 'mine'))).is, 'granted')
        assert.equal((await otherStore.acquire(makeAcquireRequest(`key ${round}`, 'theirs'))).is, 'held')
      }

      await store.close()
      for (let round = 0; round < 5; round++) assert.equal((await otherStore.inspect(`key ${round}`))?.claim, 'mine')
    },
  },
  {
    // This tests SQLite itself, to show why the store retries on its own instead of setting `busy_timeout`.
    name: "control: SQLite's busy handler blocks the event loop, and does not help a transaction that has already read",
    async run({ createStore, connect, path }) {
      await createStore().acquire(makeAcquireRequest('k', 'a'))
      const blocker = connect()
      const db = connect(path)

      db.exec('PRAGMA busy_timeout = 800')
      blocker.exec('BEGIN IMMEDIATE')
      const blockedMs = await measureLongestBlockMs(async () => {
        assert.throws(() => db.exec('BEGIN IMMEDIATE'))
      })
      blocker.exec('COMMIT')
      assert.ok(blockedMs >= 700, `the event loop was blocked for only ${blockedMs} ms`)

      // `blocker` commits after `db` has read. The snapshot of `db` is then stale, so its write fails without waiting.
      db.exec('PRAGMA busy_timeout = 20000')
      db.exec('BEGIN')
      db.prepare('SELECT token FROM holdfast_lease').all()
      blocker.exec("UPDATE holdfast_lease SET holder = 'another'")
      const startMs = performance.now()
      assert.throws(() => db.exec("UPDATE holdfast_lease SET holder = 'naive'"))
      assert.ok(performance.now() - startMs < 10_000, 'the write should fail immediately, despite the busy timeout')
      db.exec('ROLLBACK')
    },
  },
]
