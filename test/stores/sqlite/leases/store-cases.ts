// Cases for the SQLite store beyond the conformance suite. They run on every driver.
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { StoreError } from '../../../../src/core/errors.js'
import type { SqliteDatabase } from '../../../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { pollRapidlyUntil, waitUntil } from '../../../servers/waiting.js'
import { openFileCases } from '../driver/open-file-cases.js'
import {
  createFaultyDriver,
  makeAcquireRequest,
  makeDriverError,
  makeGrant,
  matchNotApplied,
  SettableClock,
  type SqliteCase,
} from '../harness.js'
import { goldenDataCases } from './golden-data-cases.js'
import { limitCases } from './limit-cases.js'

const waiting: SqliteCase[] = [
  {
    name: 'a call waits 3 s for the write lock without a BUSY error and without blocking the event loop',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      await store.acquire(makeAcquireRequest('k', 'a', { ttlMs: 600_000 }))
      const db = raw()
      db.exec('BEGIN IMMEDIATE')
      let answered = false
      const renewing = store.renew([{ key: 'k', claim: 'a', ttlMs: 600_000 }], { timeoutMs: 30_000 })
      const answer = () => {
        answered = true
      }
      renewing.then(answer, answer)
      // A stalled machine delays a few turns of the event loop. A store that blocks delays one with each attempt, and
      // so reaches its timeout first.
      const endMs = performance.now() + 3_000
      let turns = 0
      await pollRapidlyUntil(
        'an answer, or enough turns of the event loop',
        () => answered || (++turns > 200 && performance.now() > endMs),
        40_000,
      )
      assert.equal(answered, false, `the call ended after ${turns} turns of the event loop`)
      db.exec('COMMIT')
      assert.deepEqual(await renewing, [{ is: 'renewed', ttlMs: 600_000 }])
    },
  },
  {
    name: 'a call that times out or is aborted rejects with outcome none, and is not applied later',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      const db = raw()
      db.exec('BEGIN IMMEDIATE')
      await assert.rejects(
        store.acquire(makeAcquireRequest('a', 'a'), { timeoutMs: 30 }),
        matchNotApplied(/could not be written for \d+ ms: another process holds its write lock/),
      )
      const abort = new AbortController()
      const aborted = store.acquire(makeAcquireRequest('b', 'b'), { signal: abort.signal, timeoutMs: 600_000 })
      abort.abort(new Error('cancelled'))
      await assert.rejects(
        aborted,
        (error: StoreError) => matchNotApplied(/was aborted/)(error) && error.cause === abort.signal.reason,
      )
      await assert.rejects(
        store.acquire(makeAcquireRequest('c', 'c'), { signal: AbortSignal.abort(), timeoutMs: 600_000 }),
        matchNotApplied(/was aborted/),
      )
      const renewed = await store
        .renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }], { timeoutMs: 20 })
        .catch((error) => error)
      matchNotApplied(/could not be written/)(renewed)
      db.exec('COMMIT')
      assert.equal((await store.acquire(makeAcquireRequest('d', 'd'))).is, 'granted')
      for (const key of ['a', 'b', 'c']) assert.equal(await store.inspect(key), null)
    },
  },
  {
    name: 'calls that are made together share one transaction',
    async run({ createStore: open, Database }) {
      let transactions = 0 // a statement outside a transaction counts as one
      let begun = false
      const counting = createFaultyDriver(Database, (sql) => {
        if (sql.startsWith('INSERT') && !begun) transactions++
      })
      class Counting extends counting {
        override exec(sql: string): unknown {
          if (sql === 'BEGIN IMMEDIATE') {
            transactions++
            begun = true
          }
          return super.exec(sql)
        }
      }
      const store = open({ Database: Counting, clock: new VirtualClock() })
      await store.acquire(makeAcquireRequest('first', 'a')) // The first write is followed by a transaction that prunes.
      transactions = 0
      begun = false
      const answers = await Promise.all(
        Array.from({ length: 20 }, (_, index) => store.acquire(makeAcquireRequest(`k${index}`, 'a'))),
      )
      assert.ok(answers.every(({ is }) => is === 'granted'))
      assert.equal(transactions, 1)
    },
  },
  {
    name: 'a chain of awaits lets timers fire',
    async run({ createStore: open }) {
      const store = open()
      let fired = false
      setTimeout(() => {
        fired = true
      }, 1)
      const endMs = performance.now() + 10_000
      for (let round = 0; !fired && performance.now() < endMs; round++) {
        await store.acquire(makeAcquireRequest('k', `c${round}`))
        await store.release(makeGrant('k', `c${round}`))
      }
      assert.ok(fired)
    },
  },
  {
    name: 'close rejects waiting and later calls',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      const db = raw()
      db.exec('BEGIN IMMEDIATE')
      const waiter = store.acquire(makeAcquireRequest('k', 'a'))
      const refused = assert.rejects(waiter, matchNotApplied(/is closed/))
      await new Promise((resolve) => setImmediate(resolve))
      await store.close()
      await refused
      await assert.rejects(store.inspect('k'), matchNotApplied(/is closed/))
      await assert.rejects(store.prune(), matchNotApplied(/is closed/))
      db.exec('COMMIT')
      await store.close()
    },
  },
]

const faults: SqliteCase[] = [
  {
    name: 'G13 an error at the commit leaves the outcome unknown; before it the step was not applied; the store stays usable',
    async run({ createStore: open, Database }) {
      let fail = (_sql: string) => {}
      const store = open({ Database: createFaultyDriver(Database, (sql) => fail(sql)) })
      const failOnce = (part: string) => {
        fail = (sql) => {
          if (!sql.includes(part)) return
          fail = () => {}
          throw makeDriverError('disk I/O error', 'SQLITE_IOERR_WRITE', 778)
        }
      }
      failOnce('COMMIT')
      await assert.rejects(store.withdraw('k', 'a'), (error: StoreError) => {
        assert.ok(error instanceof StoreError)
        assert.equal(error.outcome, 'unknown')
        assert.match(error.message, /leases\.db failed: check the disk.*unknown/)
        return true
      })
      failOnce('REPLACE INTO')
      await assert.rejects(store.withdraw('k', 'b'), matchNotApplied(/check the disk/))
      const answer = await store.acquire(makeAcquireRequest('k', 'b'))
      assert.equal(answer.is, 'granted')
      await store.prune() // Runs after the background pass, which would share its transaction with the release.
      failOnce('UPDATE holdfast_lease SET claim')
      await assert.rejects(store.release(makeGrant('k', 'b')), (error: StoreError) => error.outcome === 'unknown')
      assert.deepEqual(await store.release(makeGrant('k', 'b')), { is: 'released' })
    },
  },
  {
    name: 'a failing call does not fail the other calls in its transaction',
    async run({ createStore: open, Database }) {
      let poisoned = false
      const store = open({
        Database: createFaultyDriver(Database, (sql) => {
          if (poisoned && sql.startsWith('REPLACE')) throw makeDriverError('disk I/O error', 'SQLITE_IOERR', 10)
        }),
      })
      poisoned = true
      const results = await Promise.allSettled([
        store.acquire(makeAcquireRequest('a', 'a')),
        store.withdraw('b', 'b'),
        store.acquire(makeAcquireRequest('c', 'c')),
      ])
      assert.deepEqual(
        results.map(({ status }) => status),
        ['fulfilled', 'rejected', 'fulfilled'],
      )
      poisoned = false
      assert.equal((await store.inspect('a'))?.state, 'held')
      assert.equal((await store.inspect('c'))?.state, 'held')
    },
  },
  {
    name: 'a full disk is reported, and the store works again when there is space',
    async run({ createStore: open, Database }) {
      const stores: SqliteDatabase[] = []
      let pages = 8
      class Small extends Database {
        constructor(path: string) {
          super(path)
          this.exec(`PRAGMA max_page_count = ${pages}`)
          stores.push(this)
        }
      }
      const store = open({ Database: Small })
      const fill = async () => {
        for (let index = 0; index < 400; index++)
          await store.acquire(makeAcquireRequest(`key-${index}-${'x'.repeat(200)}`, 'a'))
      }
      await assert.rejects(
        fill(),
        matchNotApplied(/no space is left for .*leases\.db, so nothing was written: free some/),
      )
      await assert.rejects(fill(), matchNotApplied(/no space is left/))
      pages = 100_000
      await fill()
      assert.ok(stores.length >= 2)
    },
  },
  {
    name: 'a file deleted and made anew while open is noticed: a stale handle does not go on granting',
    async run({ createStore: open, path }) {
      const stale = open()
      assert.equal((await stale.acquire(makeAcquireRequest('k', 'old'))).is, 'granted')
      for (const name of [path, `${path}-wal`, `${path}-shm`]) rmSync(name, { force: true })
      const fresh = open()
      const granted = await fresh.acquire(makeAcquireRequest('k', 'new'))
      assert.equal(granted.is, 'granted')
      await waitUntil(
        'the stale lease is lost',
        async () => (await stale.renew([{ key: 'k', claim: 'old', ttlMs: 30_000 }]))[0]?.is === 'lost',
      )
      const refused = await stale.acquire(makeAcquireRequest('k', 'late'))
      assert.ok(refused.is === 'held' && refused.holder === 'holder of new')
    },
  },
  {
    name: 'a token beyond 2^53 - 1 is refused, never rounded',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      for (const key of ['last', 'beyond', 'far']) {
        await store.acquire(makeAcquireRequest(key, 'a'))
        await store.release(makeGrant(key, 'a'))
      }
      const db = raw()
      db.exec("UPDATE holdfast_lease SET token = 9007199254740990 WHERE key = 'last'")
      db.exec("UPDATE holdfast_lease SET token = 9007199254740993 WHERE key = 'beyond'")
      db.exec("UPDATE holdfast_lease SET token = 9223372036854775807 WHERE key = 'far'")
      const last = await store.acquire(makeAcquireRequest('last', 'b'))
      assert.ok(last.is === 'granted' && last.token === Number.MAX_SAFE_INTEGER)
      await store.release(makeGrant('last', 'b'))
      await assert.rejects(store.acquire(makeAcquireRequest('last', 'c')), matchNotApplied(/2\^53 - 1/))
      for (const key of ['beyond', 'far']) {
        await assert.rejects(store.acquire(makeAcquireRequest(key, 'b')), matchNotApplied(/2\^53 - 1/))
        await assert.rejects(store.inspect(key), StoreError)
      }
      assert.equal((await store.acquire(makeAcquireRequest('other', 'b'))).is, 'granted')
    },
  },
  {
    name: 'G13 a row that cannot be read fails its own renewal only',
    async run({ createStore: open, connect: raw }) {
      const store = open()
      for (const key of ['good', 'bad']) await store.acquire(makeAcquireRequest(key, 'a'))
      await store.acquire(makeAcquireRequest('bad', 'b', { queue: { pollMs: 1_000 } }))
      raw().exec("UPDATE holdfast_lease SET queue = 'no json', revoked = 1 WHERE key = 'bad'")
      const outcomes = await store.renew(['bad', 'good'].map((key) => ({ key, claim: 'a', ttlMs: 1_000 })))
      assert.deepEqual(
        outcomes.map(({ is }) => is),
        ['unknown', 'renewed'],
      )
    },
  },
]

const time: SqliteCase[] = [
  {
    name: 'after the clock is set back, a held key stays held and still expires',
    async run({ createStore: open }) {
      const clock = new SettableClock()
      const [one, other] = [open({ clock }), open({ clock })]
      const first = await one.acquire(makeAcquireRequest('k', 'a', { ttlMs: 300 }))
      assert.ok(first.is === 'granted')
      clock.shiftMs = -3_600_000
      const held = await other.acquire(makeAcquireRequest('k', 'b', { ttlMs: 300 }))
      assert.ok(held.is === 'held' && held.remainingMs <= 300, JSON.stringify(held))
      await waitUntil(
        'the other store gets the key',
        async () => (await other.acquire(makeAcquireRequest('k', 'b', { ttlMs: 60_000 }))).is === 'granted',
      )
      assert.deepEqual(await one.renew([{ key: 'k', claim: 'a', ttlMs: 300 }]), [{ is: 'lost', reason: 'taken' }])
      assert.deepEqual(await one.release(makeGrant('k', 'a')), { is: 'lost', reason: 'taken' })
      const second = await other.inspect('k')
      assert.ok(second !== null && second.token > first.token)
      assert.ok(second.remainingMs > 50_000 && second.remainingMs <= 60_000)
    },
  },
  {
    name: 'G2 tokens rise over clock steps, for keys that were forgotten too',
    async run({ createStore: open }) {
      const clock = new SettableClock()
      const store = open({ clock })
      let last = 0
      const next = async (claim: string) => {
        const answer = await store.acquire(makeAcquireRequest('k', claim))
        assert.ok(answer.is === 'granted')
        assert.ok(answer.token > last, `${answer.token} after ${last}`)
        last = answer.token
        await store.release(makeGrant('k', claim))
      }
      await next('a')
      clock.shiftMs = -86_400_000
      await next('b')
      clock.shiftMs = 86_400_000
      await next('c')
      assert.equal(await store.prune({ olderThanMs: 0 }), 1)
      assert.equal(await store.inspect('k'), null)
      clock.shiftMs = -86_400_000
      await next('d')
      await store.close()
    },
  },
  {
    name: 'a clock set back is noticed by every process: the offset is kept in the file',
    async run({ createStore: open, connect: raw }) {
      const [backward, right] = [new SettableClock(), new SettableClock()]
      const [one, other] = [open({ clock: backward }), open({ clock: right })]
      const sinceMs = Date.now()
      await other.acquire(makeAcquireRequest('k', 'a', { ttlMs: 60_000 }))
      backward.shiftMs = -30_000
      const before = [await one.inspect('k')]
      for await (const record of one.list()) before.push(record)
      assert.equal(before.length, 2)
      for (const record of before) assert.ok(record !== null && record.remainingMs <= 60_000, JSON.stringify(record))
      await one.renew([{ key: 'k', claim: 'a', ttlMs: 60_000 }])
      const row = raw().prepare('SELECT offset_ms FROM holdfast_file').get() as { offset_ms: number }
      assert.ok(row.offset_ms >= 30_000 - (Date.now() - sinceMs) && row.offset_ms <= 30_000, String(row.offset_ms))
      const shown = await one.inspect('k')
      assert.ok(shown !== null && shown.remainingMs > 50_000 && shown.remainingMs <= 60_000)
      assert.deepEqual(await other.release(makeGrant('k', 'a')), { is: 'released' })
    },
  },
]

const upkeep: SqliteCase[] = [
  {
    name: 'prune keeps a token that is ahead of the clock, which would move those of all keys',
    async run({ createStore: open }) {
      const store = open()
      await store.acquire(makeAcquireRequest('ahead', 'a', { tokenFloor: 9e15 }))
      await store.release(makeGrant('ahead', 'a'))
      assert.equal(await store.prune({ olderThanMs: 0 }), 0)
      const another = await store.acquire(makeAcquireRequest('another', 'a'))
      assert.ok(another.is === 'granted' && another.token < 9e15)
      const again = await store.acquire(makeAcquireRequest('ahead', 'b'))
      assert.ok(again.is === 'granted' && again.token === 9e15 + 1)
    },
  },
  {
    name: 'prune forgets free keys only, and after the retention by itself',
    async run({ createStore: open, connect: raw }) {
      const store = open({ retentionMs: 0, endedRetentionMs: 60_000 })
      await store.acquire(makeAcquireRequest('held', 'a'))
      await store.withdraw('ended', 'z')
      for (let round = 0; round < 300; round++) {
        await store.acquire(makeAcquireRequest(`free-${round}`, 'a'))
        await store.release(makeGrant(`free-${round}`, 'a'))
      }
      const count = () => Number(Object.values(raw().prepare('SELECT count(*) FROM holdfast_lease').get() as object)[0])
      await waitUntil('rows are pruned', () => count() < 302)
      await store.prune()
      assert.equal(count(), 2)
      assert.ok((await store.inspect('held'))?.state === 'held')
      const refused = await store.acquire(makeAcquireRequest('ended', 'z'))
      assert.ok(refused.is === 'held' && refused.because === 'ended')
      await assert.rejects(store.prune({ olderThanMs: Number.NaN }), /olderThanMs must be/)
    },
  },
  {
    name: 'G11 list gives every key once, in the order of its bytes, over many pages',
    async run({ createStore: open }) {
      const store = open()
      const names = [
        'ä',
        'z',
        'Z',
        'a%',
        'a_',
        'aa',
        '\u{10000}',
        '\uffff',
        ...Array.from({ length: 450 }, (_, index) => `n/${index}`),
      ]
      await Promise.all(names.map((key) => store.acquire(makeAcquireRequest(key, 'a'))))
      const listed: string[] = []
      for await (const { key } of store.list()) listed.push(key)
      assert.deepEqual(
        listed,
        [...names].sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))),
      )
      const under: string[] = []
      for await (const { key } of store.list({ prefix: 'n/' })) under.push(key)
      assert.equal(under.length, 450)
      const percent: string[] = []
      for await (const { key } of store.list({ prefix: 'a%' })) percent.push(key)
      assert.deepEqual(percent, ['a%'])
    },
  },
  {
    name: 'renew takes a thousand leases, in order',
    async run({ createStore: open }) {
      const store = open()
      const keys = Array.from({ length: 1_000 }, (_, index) => `k${index}`)
      await Promise.all(
        keys.filter((_, index) => index % 3 > 0).map((key) => store.acquire(makeAcquireRequest(key, 'a'))),
      )
      const outcomes = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: 5_000 })))
      assert.deepEqual(
        outcomes.map(({ is }) => is),
        keys.map((_, index) => (index % 3 > 0 ? 'renewed' : 'lost')),
      )
      assert.deepEqual(await store.renew([]), [])
    },
  },
  {
    name: 'a release wakes a watcher on another connection, and its watch ends with the signal',
    async run({ createStore: open }) {
      const [holder, waiter] = [open(), open()]
      await holder.acquire(makeAcquireRequest('k', 'a'))
      const end = new AbortController()
      const watch = waiter.watch('k', { claim: 'b', signal: end.signal })[Symbol.asyncIterator]()
      let woken = false
      const wakeUp = watch.next().then(({ done }) => {
        woken = done !== true
      })
      await holder.acquire(makeAcquireRequest('other', 'x'))
      assert.equal(woken, false)
      await holder.release(makeGrant('k', 'a'))
      await wakeUp
      assert.equal(woken, true)
      const last = watch.next()
      end.abort()
      for (let result = await last; result.done !== true; ) result = await watch.next()
    },
  },
]

export const storeCases: readonly SqliteCase[] = [
  ...openFileCases,
  ...waiting,
  ...faults,
  ...time,
  ...upkeep,
  ...limitCases,
  ...goldenDataCases,
]
