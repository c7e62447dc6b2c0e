// Errors of the driver at each step: what the caller is told, and that the store works afterwards.
import Database from 'libsql'
import { expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import type { SqliteDatabaseClass, SqliteStore } from '../../../../src/stores/sqlite/index.js'
import { createFaultyDriver, makeAcquireRequest, makeDriverError, runCase } from '../harness.js'

const BUSY = makeDriverError('database is locked', 'SQLITE_BUSY', 5)
const FULL = makeDriverError('database or disk is full', 'SQLITE_FULL', 13)
const lasting = (key: string) => makeAcquireRequest(key, 'a', { ttlMs: 3_600_000 })

interface Faults {
  /** Gets each statement before it runs. `exec` skips the statement if the result is false. */
  before(sql: string): unknown
  /** Fails the next statement that contains `part`. Resolves when it has failed. */
  once(part: string, error: unknown): Promise<void>
}

function withFaults(run: (open: () => SqliteStore, faults: Faults) => Promise<void>): Promise<void> {
  const faults: Faults = {
    before() {},
    once: (part, error) =>
      new Promise((resolve) => {
        faults.before = (sql) => {
          if (!sql.includes(part)) return
          faults.before = () => {}
          resolve()
          throw error
        }
      }),
  }
  class Faulty extends createFaultyDriver(Database as SqliteDatabaseClass, (sql) => faults.before(sql)) {
    override exec(sql: string): unknown {
      return faults.before(sql) === false ? undefined : super.exec(sql)
    }
  }
  // Time stands still, so that no periodic statement can meet a fault that is meant for another.
  const clock = { ...systemClock, monoMs: () => 0 }
  return runCase({ name: 'faults', run: ({ createStore: open }) => run(() => open({ clock }), faults) }, Faulty)
}

it.each([
  ['is damaged: stop all processes', makeDriverError('malformed', 'SQLITE_CORRUPT', 11)],
  ['another process has locked', makeDriverError('table is locked', 'SQLITE_LOCKED', 6)],
  ['SQLite rejected a command', 'not an Error'],
])('a read that keeps failing says "%s"', (advice, error) =>
  withFaults(async (open, faults) => {
    const store = open()
    await store.inspect('k')
    faults.before = () => {
      throw error
    }
    await expect(store.inspect('k', { timeoutMs: 0 })).rejects.toThrow(advice)
    faults.before = () => {}
    expect(await store.inspect('k')).toBeNull()
  }),
)

it('a read that is aborted while the file is busy is not repeated', () =>
  withFaults(async (open, faults) => {
    const store = open()
    await store.inspect('k')
    const leaving = new AbortController()
    void faults.once('SELECT', BUSY)
    const read = store.inspect('k', { signal: leaving.signal })
    leaving.abort()
    await expect(read).rejects.toMatchObject({ outcome: 'none', message: expect.stringContaining('was aborted') })
  }))

it('a write that cannot begin has the outcome none, and the next one works', () =>
  withFaults(async (open, faults) => {
    const store = open()
    await store.inspect('k')
    void faults.once('BEGIN', FULL)
    await expect(store.withdraw('k', 'a')).rejects.toMatchObject({ outcome: 'none', cause: FULL })
    expect(await store.acquire(lasting('k'))).toMatchObject({ is: 'granted' })
  }))

it('a write whose commit is refused as busy is repeated', () =>
  withFaults(async (open, faults) => {
    const store = open()
    await store.inspect('k')
    await Promise.all([faults.once('COMMIT', BUSY), store.withdraw('k', 'a')])
    expect(await open().acquire(lasting('k'))).toMatchObject({ is: 'held', because: 'ended' })
  }))

it('a failed renewal of several batches gives each lease the outcome unknown', () =>
  withFaults(async (open, faults) => {
    const store = open()
    await store.inspect('k')
    const leases = Array.from({ length: 201 }, (_, i) => lasting(`key ${i}`))
    void faults.once('BEGIN', FULL)
    expect(await store.renew(leases)).toMatchObject(leases.map(() => ({ is: 'unknown' })))
  }))

it('a watcher is woken by the release of another connection after a poll has failed', () =>
  withFaults(async (open, faults) => {
    const [holding, waiting] = [open(), open()]
    await holding.acquire(lasting('k'))
    await waiting.inspect('k')
    const failed = faults.once('data_version', FULL)
    const watch = waiting.watch?.('k', { claim: 'b', signal: new AbortController().signal })
    const woken = watch?.[Symbol.asyncIterator]().next()
    await failed
    await holding.release({ ...lasting('k'), token: 1 })
    expect(await woken).toMatchObject({ done: false })
  }))

it('a file that cannot have a write-ahead log is refused, with advice', () =>
  withFaults(async (open, faults) => {
    faults.before = (sql) => sql !== 'PRAGMA journal_mode = WAL'
    await expect(async () => open().inspect('k')).rejects.toThrow('put it on a local file system')
  }))

it('a failed creation of the tables leaves the file unlocked for the next store', () =>
  withFaults(async (open, faults) => {
    void faults.once('CREATE TABLE', FULL)
    await expect(async () => open().inspect('k')).rejects.toThrow('no space is left')
    expect(await open().acquire(lasting('k'))).toMatchObject({ is: 'granted' })
  }))
