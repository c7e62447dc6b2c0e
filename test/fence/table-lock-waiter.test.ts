// When an attempt of `fence.transaction` tests the lock on the fence's table. silence-cases.ts has the real servers.
import { expect, it, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { NoResponseError } from '../../src/fence/response-timeouts.js'
import { TableLockWaiter } from '../../src/fence/table-lock-waiter.js'
import { LockWaitMonitor } from '../../src/fence/wait-monitor.js'
import { VirtualClock } from '../../src/testing/clock.js'

it('the lock is tested only after a response timeout on the same pool, and only until the table is free', async () => {
  const locks = new TableLockWaiter(new VirtualClock(), new LockWaitMonitor())
  const [pool, otherPool, isLocked] = [{}, {}, vi.fn(async () => false)]
  const attempt = (on: object) => locks.retryWhileLocked(on, [], () => locks.throwIfLocked(on, isLocked))
  const fail = (error: Error) =>
    expect(locks.retryWhileLocked(pool, [], () => Promise.reject(error))).rejects.toBe(error)

  await fail(new Error('a deadlock'))
  await attempt(pool)
  await fail(new NoResponseError(10_000))
  await attempt(otherPool)
  expect(isLocked).not.toHaveBeenCalled()
  await attempt(pool)
  await attempt(pool)
  expect(isLocked).toHaveBeenCalledOnce()
})

/** Starts 50 calls on a pool whose table is locked until `isLocked` says otherwise. */
async function waitingCalls() {
  const clock = new VirtualClock()
  const locks = new TableLockWaiter(clock, new LockWaitMonitor({ onEvent() {} }))
  const [pool, isLocked] = [{}, vi.fn(async () => true)]
  await locks.retryWhileLocked(pool, [], () => Promise.reject(new NoResponseError(10_000))).catch(() => {})
  const call = () =>
    locks.retryWhileLocked(pool, [], () => locks.throwIfLocked(pool, isLocked)).then(() => 'in', String)
  const calls: Promise<unknown>[] = []
  for (let count = 0; count < 50; count++) {
    calls.push(call())
    await clock.advance(100)
  }
  return { clock, isLocked, calls, call }
}

it('while the table is locked, all calls of a pool share one test a second', async () => {
  const { clock, isLocked, calls } = await waitingCalls()
  await clock.advance(4_500)
  expect(isLocked).toHaveBeenCalledTimes(10)
  isLocked.mockResolvedValue(false)
  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['in']))
})

it('calls run concurrently again after a test that found the table locked has ended last', async () => {
  const { clock, isLocked, calls, call } = await waitingCalls()
  const slow = deferred<boolean>()
  isLocked.mockReturnValueOnce(slow.promise)
  await clock.advance(1_000)
  isLocked.mockResolvedValue(false)
  await clock.advance(3_000)
  slow.resolve(true)
  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['in']))
  expect(await Promise.all([call(), call(), call()])).toEqual(['in', 'in', 'in'])
})

it('if the test of the lock fails, all waiting calls get their errors within two seconds', async () => {
  const { clock, isLocked, calls } = await waitingCalls()
  isLocked.mockRejectedValue(new Error('the pool has ended'))
  expect(new Set(await clock.advanceUntil(Promise.all(calls), 2_000))).toEqual(new Set(['Error: the pool has ended']))
})
