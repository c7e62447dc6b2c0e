// After a timeout, `fence.transaction` probes whether the fence's table is locked, and waits until it is not. These
// tests cover when it probes, with a fake `isLocked`. silence-cases.ts covers the real servers.
import { expect, it, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { NoResponseError } from '../../src/fence/response-timeouts.js'
import { TableLockWaiter } from '../../src/fence/table-lock-waiter.js'
import { LockWaitMonitor } from '../../src/fence/wait-monitor.js'
import { VirtualClock } from '../../src/testing/clock.js'

it('the table is probed only after a response timeout on the same pool, and only until it is free', async () => {
  const waiter = new TableLockWaiter(new VirtualClock(), new LockWaitMonitor())
  const pool = {}
  const otherPool = {}
  const isLocked = vi.fn(async () => false)
  const attempt = (targetPool: object) =>
    waiter.retryWhileLocked(targetPool, [], () => waiter.throwIfLocked(targetPool, isLocked))
  const failAttempt = (error: Error) =>
    expect(waiter.retryWhileLocked(pool, [], () => Promise.reject(error))).rejects.toBe(error)

  await failAttempt(new Error('a deadlock'))
  await attempt(pool)
  await failAttempt(new NoResponseError(10_000))
  await attempt(otherPool)
  expect(isLocked).not.toHaveBeenCalled()

  await attempt(pool)
  await attempt(pool)
  expect(isLocked).toHaveBeenCalledOnce()
})

/** Starts 50 calls within 5 s, on a pool whose table is locked until `isLocked` says otherwise. */
async function startWaitingCalls() {
  const clock = new VirtualClock()
  const waiter = new TableLockWaiter(clock, new LockWaitMonitor({}))
  const pool = {}
  const isLocked = vi.fn(async () => true)
  // Only a timeout makes later calls probe the table.
  await waiter.retryWhileLocked(pool, [], () => Promise.reject(new NoResponseError(10_000))).catch(() => {})

  const startCall = () =>
    waiter.retryWhileLocked(pool, [], () => waiter.throwIfLocked(pool, isLocked)).then(() => 'in', String)
  const calls: Promise<unknown>[] = []
  for (let count = 0; count < 50; count++) {
    calls.push(startCall())
    await clock.advance(100)
  }
  return { clock, isLocked, calls, startCall }
}

it('while the table is locked, all calls of a pool share one probe a second', async () => {
  const { clock, isLocked, calls } = await startWaitingCalls()

  await clock.advance(4_500)
  expect(isLocked).toHaveBeenCalledTimes(10) // at 0, 1, ..., 9 s

  isLocked.mockResolvedValue(false)
  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['in']))
})

it('calls run concurrently again, even if a slow probe reports a lock after the table is free', async () => {
  const { clock, isLocked, calls, startCall } = await startWaitingCalls()

  // One probe hangs, a later one finds the table free, and only then does the first report the lock.
  const slowProbe = deferred<boolean>()
  isLocked.mockReturnValueOnce(slowProbe.promise)
  await clock.advance(1_000)
  isLocked.mockResolvedValue(false)
  await clock.advance(3_000)
  slowProbe.resolve(true)

  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['in']))
  expect(await Promise.all([startCall(), startCall(), startCall()])).toEqual(['in', 'in', 'in'])
})

it('if the probe fails, all waiting calls get their errors within two seconds', async () => {
  const { clock, isLocked, calls } = await startWaitingCalls()

  isLocked.mockRejectedValue(new Error('the pool has ended'))

  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['Error: the pool has ended']))
})
