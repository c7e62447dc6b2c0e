// Cases for the SQLite store that the conformance suite does not cover: waiting for the write lock, I/O errors, clock
// changes, pruning and large batches. They run on every driver.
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

const writeLockCases: SqliteCase[] = [
  {
    name: 'a call waits 3 s for the write lock without a BUSY error and without blocking the event loop',
    async run({ createStore, connect }) {
      const store = createStore()
      await store.acquire(makeAcquireRequest('k', 'a', { ttlMs: 600_000 }))
      const blocker = connect()
      blocker.exec('BEGIN IMMEDIATE')

      let isSettled = false
      const renewing = store.renew([{ key: 'k', claim: 'a', ttlMs: 600_000 }], { timeoutMs: 30_000 })
      const markSettled = () => {
        isSettled = true
      }
      renewing.then(markSettled, markSettled)

      // Counts turns of the event loop instead of timing them, because a stalled machine delays only a few turns. A
      // store that blocks would delay one turn with each attempt, and so reach its timeout before turn 200.
      const endMs = performance.now() + 3_000
      let turns = 0
      await pollRapidlyUntil(
        'an answer, or enough turns of the event loop',
        () => isSettled || (++turns > 200 && performance.now() > endMs),
        40_000,
      )
      assert.equal(isSettled, false, `the call ended after ${turns} turns of the event loop`)

      blocker.exec('COMMIT')
      assert.deepEqual(await renewing, [{ is: 'renewed', ttlMs: 600_000 }])
    },
  },
  {
    name: 'a call that times out or is aborted rejects with outcome none, and is not applied later',
    async run({ createStore, connect }) {
      const store = createStore()
      const blocker = connect()
      blocker.exec('BEGIN IMMEDIATE')

      await assert.rejects(
        store.acquire(makeAcquireRequest('a', 'a'), { timeoutMs: 30 }),
        matchNotApplied(/could not be written for \d+ ms: another process holds its write lock/),
      )

      const controller = new AbortController()
      const abortedAcquire = store.acquire(makeAcquireRequest('b', 'b'), {
        signal: controller.signal,
        timeoutMs: 600_000,
      })
      controller.abort(new Error('cancelled'))
      await assert.rejects(
        abortedAcquire,
        (error: StoreError) => matchNotApplied(/was aborted/)(error) && error.cause === controller.signal.reason,
      )

      await assert.rejects(
        store.acquire(makeAcquireRequest('c', 'c'), { signal: AbortSignal.abort(), timeoutMs: 600_000 }),
        matchNotApplied(/was aborted/),
      )

      const renewError = await store
        .renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }], { timeoutMs: 20 })
        .catch((error) => error)
      matchNotApplied(/could not be written/)(renewError)

      // Writes run in order, so any call that was still queued would be applied before this one.
      blocker.exec('COMMIT')
      assert.equal((await store.acquire(makeAcquireRequest('d', 'd'))).is, 'granted')
      for (const key of ['a', 'b', 'c']) assert.equal(await store.inspect(key), null)
    },
  },
  {
    name: 'concurrent calls share one transaction',
    async run({ createStore, Database }) {
      let transactions = 0 // a statement outside a transaction counts as one
      let hasBegun = false
      const InsertCountingDatabase = createFaultyDriver(Database, (sql) => {
        if (sql.startsWith('INSERT') && !hasBegun) transactions++
      })
      class CountingDatabase extends InsertCountingDatabase {
        override exec(sql: string): unknown {
          if (sql === 'BEGIN IMMEDIATE') {
            transactions++
            hasBegun = true
          }
          return super.exec(sql)
        }
      }

      // The clock stands still, so that the time limit of a transaction cannot split the batch.
      const store = createStore({ Database: CountingDatabase, clock: new VirtualClock() })
      // The first write is followed by a transaction that prunes, which must not be counted.
      await store.acquire(makeAcquireRequest('first', 'a'))
      transactions = 0
      hasBegun = false

      const answers = await Promise.all(
        Array.from({ length: 20 }, (_, index) => store.acquire(makeAcquireRequest(`k${index}`, 'a'))),
      )

      assert.ok(answers.every(({ is }) => is === 'granted'))
      assert.equal(transactions, 1)
    },
  },
  {
    name: 'a loop of awaited calls does not keep timers from firing',
    async run({ createStore }) {
      const store = createStore()
      let timerFired = false
      setTimeout(() => {
        timerFired = true
      }, 1)

      const endMs = performance.now() + 10_000
      for (let round = 0; !timerFired && performance.now() < endMs; round++) {
        await store.acquire(makeAcquireRequest('k', `c${round}`))
        await store.release(makeGrant('k', `c${round}`))
      }

      assert.ok(timerFired)
    },
  },
  {
    name: 'close rejects a call that is waiting for the write lock, and all later calls',
    async run({ createStore, connect }) {
      const store = createStore()
      const blocker = connect()
      blocker.exec('BEGIN IMMEDIATE')

      const pendingAcquire = store.acquire(makeAcquireRequest('k', 'a'))
      const rejection = assert.rejects(pendingAcquire, matchNotApplied(/is closed/))
      await new Promise((resolve) => setImmediate(resolve)) // Lets the acquire make its first attempt.
      await store.close()

      await rejection
      await assert.rejects(store.inspect('k'), matchNotApplied(/is closed/))
      await assert.rejects(store.prune(), matchNotApplied(/is closed/))

      blocker.exec('COMMIT')
      await store.close() // A second close is harmless.
    },
  },
]

const faultCases: SqliteCase[] = [
  {
    name: 'G13 an I/O error has the outcome unknown at the commit and none before it, and the store stays usable',
    async run({ createStore, Database }) {
      let beforeStatement = (_sql: string) => {}
      const store = createStore({ Database: createFaultyDriver(Database, (sql) => beforeStatement(sql)) })
      const failOnce = (sqlFragment: string) => {
        beforeStatement = (sql) => {
          if (!sql.includes(sqlFragment)) return
          beforeStatement = () => {}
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

      // The write of the row fails, so the withdrawal is rolled back and its claim can still be granted.
      failOnce('REPLACE INTO')
      await assert.rejects(store.withdraw('k', 'b'), matchNotApplied(/check the disk/))
      const answer = await store.acquire(makeAcquireRequest('k', 'b'))
      assert.equal(answer.is, 'granted')

      // A lone release is a single statement that commits by itself, so its failure has an unknown outcome.
      await store.prune() // Runs after the background pass, which would share its transaction with the release.
      failOnce('UPDATE holdfast_lease SET claim')
      await assert.rejects(store.release(makeGrant('k', 'b')), (error: StoreError) => error.outcome === 'unknown')
      assert.deepEqual(await store.release(makeGrant('k', 'b')), { is: 'released' })
    },
  },
  {
    name: 'a failing call does not fail the other calls in its transaction',
    async run({ createStore, Database }) {
      let failsRowWrites = false
      const store = createStore({
        Database: createFaultyDriver(Database, (sql) => {
          if (failsRowWrites && sql.startsWith('REPLACE')) throw makeDriverError('disk I/O error', 'SQLITE_IOERR', 10)
        }),
      })

      // Only the withdrawal writes with REPLACE, because the acquires take the fast path.
      failsRowWrites = true
      const results = await Promise.allSettled([
        store.acquire(makeAcquireRequest('a', 'a')),
        store.withdraw('b', 'b'),
        store.acquire(makeAcquireRequest('c', 'c')),
      ])
      assert.deepEqual(
        results.map(({ status }) => status),
        ['fulfilled', 'rejected', 'fulfilled'],
      )

      failsRowWrites = false
      assert.equal((await store.inspect('a'))?.state, 'held')
      assert.equal((await store.inspect('c'))?.state, 'held')
    },
  },
  {
    name: 'a full disk is reported, and the store works again when there is space',
    async run({ createStore, Database }) {
      // `max_page_count` simulates a small disk. The store reconnects after an error, and so picks up a new limit.
      const connections: SqliteDatabase[] = []
      let maxPages = 8
      class SmallDiskDatabase extends Database {
        constructor(path: string) {
          super(path)
          this.exec(`PRAGMA max_page_count = ${maxPages}`)
          connections.push(this)
        }
      }
      const store = createStore({ Database: SmallDiskDatabase })
      const acquireManyKeys = async () => {
        for (let index = 0; index < 400; index++)
          await store.acquire(makeAcquireRequest(`key-${index}-${'x'.repeat(200)}`, 'a'))
      }

      await assert.rejects(
        acquireManyKeys(),
        matchNotApplied(/no space is left for .*leases\.db, so nothing was written: free some/),
      )
      await assert.rejects(acquireManyKeys(), matchNotApplied(/no space is left/))

      maxPages = 100_000
      await acquireManyKeys()
      assert.ok(connections.length >= 2)
    },
  },
  {
    name: 'if the file is deleted and created again, an open store switches to the new file and sees its holder',
    async run({ createStore, path }) {
      const oldStore = createStore()
      assert.equal((await oldStore.acquire(makeAcquireRequest('k', 'old'))).is, 'granted')

      for (const file of [path, `${path}-wal`, `${path}-shm`]) rmSync(file, { force: true })
      const newStore = createStore()
      const newAnswer = await newStore.acquire(makeAcquireRequest('k', 'new'))
      assert.equal(newAnswer.is, 'granted')

      // A store checks only every 250 ms whether its file was replaced.
      await waitUntil(
        'the stale lease is lost',
        async () => (await oldStore.renew([{ key: 'k', claim: 'old', ttlMs: 30_000 }]))[0]?.is === 'lost',
      )
      const refused = await oldStore.acquire(makeAcquireRequest('k', 'late'))
      assert.ok(refused.is === 'held')
      assert.equal(refused.holder, 'holder of new')
    },
  },
  {
    name: 'a token above 2^53 - 1 causes an error, and is never rounded',
    async run({ createStore, connect }) {
      const store = createStore()
      for (const key of ['last', 'beyond', 'far']) {
        await store.acquire(makeAcquireRequest(key, 'a'))
        await store.release(makeGrant(key, 'a'))
      }

      // The tokens are 2^53 - 2, which leaves room for one more grant, 2^53 + 1, and SQLite's maximum of 2^63 - 1.
      const db = connect()
      db.exec("UPDATE holdfast_lease SET token = 9007199254740990 WHERE key = 'last'")
      db.exec("UPDATE holdfast_lease SET token = 9007199254740993 WHERE key = 'beyond'")
      db.exec("UPDATE holdfast_lease SET token = 9223372036854775807 WHERE key = 'far'")

      const lastGrant = await store.acquire(makeAcquireRequest('last', 'b'))
      assert.ok(lastGrant.is === 'granted')
      assert.equal(lastGrant.token, Number.MAX_SAFE_INTEGER)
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
    name: 'G13 a row that cannot be read fails only its own renewal, not the rest of the batch',
    async run({ createStore, connect }) {
      const store = createStore()
      for (const key of ['good', 'bad']) await store.acquire(makeAcquireRequest(key, 'a'))
      await store.acquire(makeAcquireRequest('bad', 'b', { queue: { pollMs: 1_000 } }))
      // `revoked = 1` keeps the renewal off the fast path, which would not parse the damaged queue.
      connect().exec("UPDATE holdfast_lease SET queue = 'no json', revoked = 1 WHERE key = 'bad'")

      const outcomes = await store.renew(['bad', 'good'].map((key) => ({ key, claim: 'a', ttlMs: 1_000 })))

      assert.deepEqual(
        outcomes.map(({ is }) => is),
        ['unknown', 'renewed'],
      )
    },
  },
]

const clockCases: SqliteCase[] = [
  {
    name: 'after the clock is set back, a held key stays held and still expires',
    async run({ createStore }) {
      const clock = new SettableClock()
      const store = createStore({ clock })
      const otherStore = createStore({ clock })
      const firstGrant = await store.acquire(makeAcquireRequest('k', 'a', { ttlMs: 300 }))
      assert.ok(firstGrant.is === 'granted')

      clock.shiftMs = -3_600_000
      const refused = await otherStore.acquire(makeAcquireRequest('k', 'b', { ttlMs: 300 }))
      assert.ok(refused.is === 'held', JSON.stringify(refused))
      assert.ok(refused.remainingMs <= 300, JSON.stringify(refused))

      await waitUntil(
        'the other store gets the key',
        async () => (await otherStore.acquire(makeAcquireRequest('k', 'b', { ttlMs: 60_000 }))).is === 'granted',
      )
      assert.deepEqual(await store.renew([{ key: 'k', claim: 'a', ttlMs: 300 }]), [{ is: 'lost', reason: 'taken' }])
      assert.deepEqual(await store.release(makeGrant('k', 'a')), { is: 'lost', reason: 'taken' })

      const secondLease = await otherStore.inspect('k')
      assert.ok(secondLease !== null)
      assert.ok(secondLease.token > firstGrant.token)
      assert.ok(secondLease.remainingMs > 50_000 && secondLease.remainingMs <= 60_000)
    },
  },
  {
    name: 'G2 tokens keep rising when the clock jumps by a day in either direction, also after the key was pruned',
    async run({ createStore }) {
      const clock = new SettableClock()
      const store = createStore({ clock })
      let lastToken = 0
      const assertNextTokenIsHigher = async (claim: string) => {
        const answer = await store.acquire(makeAcquireRequest('k', claim))
        assert.ok(answer.is === 'granted')
        assert.ok(answer.token > lastToken, `${answer.token} after ${lastToken}`)
        lastToken = answer.token
        await store.release(makeGrant('k', claim))
      }

      await assertNextTokenIsHigher('a')
      clock.shiftMs = -86_400_000
      await assertNextTokenIsHigher('b')
      clock.shiftMs = 86_400_000
      await assertNextTokenIsHigher('c')

      assert.equal(await store.prune({ olderThanMs: 0 }), 1)
      assert.equal(await store.inspect('k'), null)
      clock.shiftMs = -86_400_000
      await assertNextTokenIsHigher('d')
      await store.close()
    },
  },
  {
    name: 'a store whose clock is set back saves the offset in the file, where every process can read it',
    async run({ createStore, connect }) {
      const shiftedClock = new SettableClock()
      const correctClock = new SettableClock()
      const store = createStore({ clock: shiftedClock })
      const otherStore = createStore({ clock: correctClock })
      const startMs = Date.now()
      await otherStore.acquire(makeAcquireRequest('k', 'a', { ttlMs: 60_000 }))
      shiftedClock.shiftMs = -30_000

      // Reads do not raise the offset, but they must not report more than the TTL either.
      const recordsBeforeRenewal = [await store.inspect('k')]
      for await (const record of store.list()) recordsBeforeRenewal.push(record)
      assert.equal(recordsBeforeRenewal.length, 2)
      for (const record of recordsBeforeRenewal)
        assert.ok(record !== null && record.remainingMs <= 60_000, JSON.stringify(record))

      // The renewal raises the offset by the 30 s of the jump, less the real time that has passed since the grant.
      await store.renew([{ key: 'k', claim: 'a', ttlMs: 60_000 }])
      const row = connect().prepare('SELECT offset_ms FROM holdfast_file').get() as { offset_ms: number }
      assert.ok(row.offset_ms >= 30_000 - (Date.now() - startMs) && row.offset_ms <= 30_000, String(row.offset_ms))

      const renewedRecord = await store.inspect('k')
      assert.ok(renewedRecord !== null)
      assert.ok(renewedRecord.remainingMs > 50_000 && renewedRecord.remainingMs <= 60_000)
      assert.deepEqual(await otherStore.release(makeGrant('k', 'a')), { is: 'released' })
    },
  },
]

const maintenanceCases: SqliteCase[] = [
  {
    name: 'prune keeps a key whose token is ahead of the clock, so that the tokens of other keys do not jump',
    async run({ createStore }) {
      const store = createStore()
      // A new key starts above the highest pruned token, and 9e15 is far above the current time in microseconds.
      await store.acquire(makeAcquireRequest('ahead', 'a', { tokenFloor: 9e15 }))
      await store.release(makeGrant('ahead', 'a'))

      assert.equal(await store.prune({ olderThanMs: 0 }), 0)

      const newKeyGrant = await store.acquire(makeAcquireRequest('another', 'a'))
      assert.ok(newKeyGrant.is === 'granted')
      assert.ok(newKeyGrant.token < 9e15)

      const keptKeyGrant = await store.acquire(makeAcquireRequest('ahead', 'b'))
      assert.ok(keptKeyGrant.is === 'granted')
      assert.equal(keptKeyGrant.token, 9e15 + 1)
    },
  },
  {
    name: 'free keys are pruned in the background and by prune(), but held keys and withdrawn claims are kept',
    async run({ createStore, connect }) {
      const store = createStore({ retentionMs: 0, endedRetentionMs: 60_000 })
      await store.acquire(makeAcquireRequest('held', 'a'))
      await store.withdraw('ended', 'z')
      for (let round = 0; round < 300; round++) {
        await store.acquire(makeAcquireRequest(`free-${round}`, 'a'))
        await store.release(makeGrant(`free-${round}`, 'a'))
      }
      const countRows = () =>
        Number(Object.values(connect().prepare('SELECT count(*) FROM holdfast_lease').get() as object)[0])

      // 302 keys were written, so a lower count shows that background pruning has run.
      await waitUntil('rows are pruned', () => countRows() < 302)

      await store.prune()
      assert.equal(countRows(), 2)
      assert.equal((await store.inspect('held'))?.state, 'held')
      const refused = await store.acquire(makeAcquireRequest('ended', 'z'))
      assert.ok(refused.is === 'held')
      assert.equal(refused.because, 'ended')

      await assert.rejects(store.prune({ olderThanMs: Number.NaN }), /olderThanMs must be/)
    },
  },
  {
    name: 'G11 list returns every key once and in byte order across several pages, and matches a prefix literally',
    async run({ createStore }) {
      const store = createStore()
      // `%` and `_` are wildcards of LIKE. U+10000 and U+FFFF sort differently in UTF-8 and in JavaScript's UTF-16.
      // The 450 numbered keys span three pages of 200.
      const keys = [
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
      await Promise.all(keys.map((key) => store.acquire(makeAcquireRequest(key, 'a'))))

      const listedKeys: string[] = []
      for await (const { key } of store.list()) listedKeys.push(key)
      assert.deepEqual(
        listedKeys,
        [...keys].sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))),
      )

      const numberedKeys: string[] = []
      for await (const { key } of store.list({ prefix: 'n/' })) numberedKeys.push(key)
      assert.equal(numberedKeys.length, 450)

      const percentKeys: string[] = []
      for await (const { key } of store.list({ prefix: 'a%' })) percentKeys.push(key)
      assert.deepEqual(percentKeys, ['a%'])
    },
  },
  {
    name: 'renewing a thousand leases returns their outcomes in the order of the request',
    async run({ createStore }) {
      const store = createStore()
      const keys = Array.from({ length: 1_000 }, (_, index) => `k${index}`)
      // Every third key is never acquired, so that the outcomes differ.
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
    name: 'a release wakes a watcher on another connection, and aborting the signal ends the watch',
    async run({ createStore }) {
      const holderStore = createStore()
      const waiterStore = createStore()
      await holderStore.acquire(makeAcquireRequest('k', 'a'))
      const controller = new AbortController()
      const watch = waiterStore.watch('k', { claim: 'b', signal: controller.signal })[Symbol.asyncIterator]()
      let isWoken = false
      const wakeUp = watch.next().then(({ done }) => {
        isWoken = done !== true
      })

      await holderStore.acquire(makeAcquireRequest('other', 'x'))
      assert.equal(isWoken, false)

      await holderStore.release(makeGrant('k', 'a'))
      await wakeUp
      assert.equal(isWoken, true)

      // Drains any remaining wake-ups. If the abort did not end the watch, the case would time out here.
      const pendingNext = watch.next()
      controller.abort()
      for (let result = await pendingNext; result.done !== true;) result = await watch.next()
    },
  },
]

export const storeCases: readonly SqliteCase[] = [
  ...openFileCases,
  ...writeLockCases,
  ...faultCases,
  ...clockCases,
  ...maintenanceCases,
  ...limitCases,
  ...goldenDataCases,
]
