// `waitAtMost` and `withTimeLimit` stop waiting for a promise after a time limit.
import { expect, it, vi } from 'vitest'
import { sleep } from '../../src/core/sleep.js'
import { waitAtMost, withTimeLimit } from '../../src/core/time-limit.js'
import { VirtualClock } from '../../src/testing/index.js'

it('waitAtMost passes on a value or an error that arrives in time, and leaves no timer', async () => {
  const clock = new VirtualClock()

  expect(await waitAtMost(clock, 100, Promise.resolve('value'))).toBe('value')
  await expect(waitAtMost(clock, 100, Promise.reject(new Error('failed')))).rejects.toThrow('failed')
  expect(clock.pending).toBe(0)
})

it('waitAtMost resolves with undefined at the limit, and ignores a later rejection', async () => {
  const clock = new VirtualClock({ monoMs: 0 })
  const lateRejection = sleep(clock, 200).then(() => Promise.reject(new Error('late')))

  expect(await clock.advanceUntil(waitAtMost(clock, 100, lateRejection))).toBeUndefined()
  expect(clock.monoMs()).toBe(100)

  // The promise rejects now. An unhandled rejection would fail the test run.
  await clock.advance(100)
})

it('withTimeLimit lets the process exit only with keepAlive: false', async () => {
  const keepAlive = vi.fn()
  const clock = { setTimer: () => ({ cancel() {}, keepAlive }) }

  await withTimeLimit(clock, { ms: 100 }, async () => {})
  expect(keepAlive).not.toHaveBeenCalled()

  await withTimeLimit(clock, { ms: 100, keepAlive: false }, async () => {})
  expect(keepAlive.mock.calls).toEqual([[false]])
})
