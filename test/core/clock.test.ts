// The system clock splits delays that are too long for the platform's timers.
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { systemClock } from '../../src/index.js'

describe('systemClock', () => {
  beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date', 'performance'] }))
  afterEach(() => void vi.useRealTimers())

  const DAY_MS = 86_400_000

  it.each([2 ** 31 - 2, 2 ** 31 - 1, 2 ** 31, 40 * DAY_MS, 400 * DAY_MS])(
    'a timer fires once after %i ms, and not earlier',
    async (delayMs) => {
      let fired = 0
      systemClock.setTimer(delayMs, () => fired++)
      await vi.advanceTimersByTimeAsync(delayMs - 1)
      expect(fired).toBe(0)
      await vi.advanceTimersByTimeAsync(1)
      expect(fired).toBe(1)
      await vi.advanceTimersByTimeAsync(DAY_MS)
      expect([fired, vi.getTimerCount()]).toEqual([1, 0])
    },
  )

  it('a timer with a split delay can be cancelled', async () => {
    let fired = 0
    const timer = systemClock.setTimer(40 * DAY_MS, () => fired++)
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)
    timer.cancel()
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)
    expect([fired, vi.getTimerCount()]).toEqual([0, 0])
  })

  it('a negative delay reaches the platform as 0, since newer Nodes print a warning for it', async () => {
    const set = vi.spyOn(globalThis, 'setTimeout')
    let fired = 0
    systemClock.setTimer(-5, () => fired++)
    const delays = set.mock.calls.map(([, delayMs]) => delayMs)
    set.mockRestore()
    expect(delays).toEqual([0])
    await vi.advanceTimersByTimeAsync(1)
    expect(fired).toBe(1)
  })

  it('a timer that lets the process exit still does so in the second part of a split delay', async () => {
    const set = vi.spyOn(globalThis, 'setTimeout')
    const timer = systemClock.setTimer(40 * DAY_MS, () => {})
    timer.keepAlive(true)
    timer.keepAlive(false)
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)
    const keepAlive = set.mock.results.map(({ value }) => value.hasRef())
    set.mockRestore()
    expect(keepAlive).toEqual([false, false])
  })
})
