// @module-tag unit
// Injects driver errors into each step of the SQLite store. The tests check which error the caller gets, and that the
// store still works afterwards.
import Database from 'libsql'
import { expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import type { SqliteDatabaseClass, SqliteStore } from '../../../../src/stores/sqlite/index.js'
import { createFaultyDriver, makeAcquireRequest, makeDriverError, runCase } from '../harness.js'

const BUSY = makeDriverError('database is locked', 'SQLITE_BUSY', 5)
const FULL = makeDriverError('database or disk is full', 'SQLITE_FULL', 13)
const makeLongRequest = (key: string) => makeAcquireRequest(key, 'a', { ttlMs: 3_600_000 })

interface Faults {
  /** Gets each statement before it runs. It may throw, or return false to make `exec` skip the statement. */
  beforeStatement(sql: string): unknown
  /** Fails the next statement that contains `sqlFragment`. Resolves when it has failed. */
  failNext(sqlFragment: string, error: unknown): Promise<void>
}

function withFaults(run: (openStore: () => SqliteStore, faults: Faults) => Promise<void>): Promise<void> {
  const faults: Faults = {
    beforeStatement() {},
    failNext: (sqlFragment, error) =>
      new Promise((resolve) => {
        faults.beforeStatement = (sql) => {
          if (!sql.includes(sqlFragment)) return
          faults.beforeStatement = () => {}
          resolve()
          throw error
        }
      }),
  }

  class FaultyDatabase extends createFaultyDriver(Database as SqliteDatabaseClass, (sql) =>
    faults.beforeStatement(sql),
  ) {
    override exec(sql: string): unknown {
      return faults.beforeStatement(sql) === false ? undefined : super.exec(sql)
    }
  }

  // Monotonic time stands still, so that no periodic statement runs and gets an error that is meant for another one.
  const clock = { ...systemClock, monoMs: () => 0 }
  return runCase(
    { name: 'faults', run: ({ createStore }) => run(() => createStore({ clock }), faults) },
    FaultyDatabase,
  )
}

it.each([
  ['is damaged: stop all processes', makeDriverError('malformed', 'SQLITE_CORRUPT', 11)],
  ['another process has locked', makeDriverError('table is locked', 'SQLITE_LOCKED', 6)],
  ['SQLite rejected a command', 'not an Error'],
])('a read that keeps failing rejects with a message that contains "%s"', (advice, error) =>
  withFaults(async (openStore, faults) => {
    const store = openStore()
    await store.inspect('k')

    faults.beforeStatement = () => {
      throw error
    }
    await expect(store.inspect('k', { timeoutMs: 0 })).rejects.toThrow(advice)

    faults.beforeStatement = () => {}
    expect(await store.inspect('k')).toBeNull()
  }),
)

it('a read that is aborted after a BUSY error is not retried', () =>
  withFaults(async (openStore, faults) => {
    const store = openStore()
    await store.inspect('k')

    // The first attempt fails, and the abort arrives while the read waits to retry.
    const controller = new AbortController()
    void faults.failNext('SELECT', BUSY)
    const read = store.inspect('k', { signal: controller.signal })
    controller.abort()

    await expect(read).rejects.toMatchObject({ outcome: 'none', message: expect.stringContaining('was aborted') })
  }))

it('a write whose BEGIN fails has the outcome none, and the next write succeeds', () =>
  withFaults(async (openStore, faults) => {
    const store = openStore()
    await store.inspect('k')

    void faults.failNext('BEGIN', FULL)
    await expect(store.withdraw('k', 'a')).rejects.toMatchObject({ outcome: 'none', cause: FULL })

    expect(await store.acquire(makeLongRequest('k'))).toMatchObject({ is: 'granted' })
  }))

it('a write whose COMMIT fails with BUSY is retried', () =>
  withFaults(async (openStore, faults) => {
    const store = openStore()
    await store.inspect('k')

    await Promise.all([faults.failNext('COMMIT', BUSY), store.withdraw('k', 'a')])

    // Another store sees that the claim was withdrawn.
    expect(await openStore().acquire(makeLongRequest('k'))).toMatchObject({ is: 'held', because: 'ended' })
  }))

it('a failed renewal of several batches gives each lease the outcome unknown', () =>
  withFaults(async (openStore, faults) => {
    const store = openStore()
    await store.inspect('k')

    // A batch has at most 200 leases.
    const leases = Array.from({ length: 201 }, (_, i) => makeLongRequest(`key ${i}`))
    void faults.failNext('BEGIN', FULL)
    expect(await store.renew(leases)).toMatchObject(leases.map(() => ({ is: 'unknown' })))
  }))

it('a watcher is woken by the release of another connection after a poll has failed', () =>
  withFaults(async (openStore, faults) => {
    const holderStore = openStore()
    const waiterStore = openStore()
    await holderStore.acquire(makeLongRequest('k'))
    await waiterStore.inspect('k')

    // Each poll starts by reading `data_version`. The release waits until one poll has failed.
    const pollFailed = faults.failNext('data_version', FULL)
    const watch = waiterStore.watch?.('k', { claim: 'b', signal: new AbortController().signal })
    const wakeUp = watch?.[Symbol.asyncIterator]().next()
    await pollFailed
    await holderStore.release({ ...makeLongRequest('k'), token: 1 })

    expect(await wakeUp).toMatchObject({ done: false })
  }))

it('a file that cannot use a write-ahead log is rejected, with the advice to use a local file system', () =>
  withFaults(async (openStore, faults) => {
    // Skipping the statement leaves the file in its default journal mode.
    faults.beforeStatement = (sql) => sql !== 'PRAGMA journal_mode = WAL'

    await expect(async () => openStore().inspect('k')).rejects.toThrow('put it on a local file system')
  }))

it('a failed creation of the tables leaves the file unlocked for the next store', () =>
  withFaults(async (openStore, faults) => {
    void faults.failNext('CREATE TABLE', FULL)
    await expect(async () => openStore().inspect('k')).rejects.toThrow('no space is left')

    expect(await openStore().acquire(makeLongRequest('k'))).toMatchObject({ is: 'granted' })
  }))
