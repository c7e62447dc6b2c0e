// @module-tag isolated
// `setTimeout` fires almost immediately if its delay exceeds 2^31 - 1 ms (about 25 days), so the system clock splits
// longer delays into chunks.
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { systemClock } from '../../src/index.js'

describe('systemClock', () => {
  beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date', 'performance'] }))
  afterEach(() => void vi.useRealTimers())

  const DAY_MS = 86_400_000

  it.each([2 ** 31 - 2, 2 ** 31 - 1, 2 ** 31, 40 * DAY_MS, 400 * DAY_MS])(
    'a timer fires once after %i ms, and not earlier',
    async (delayMs) => {
      let firedCount = 0
      systemClock.setTimer(delayMs, () => firedCount++)

      await vi.advanceTimersByTimeAsync(delayMs - 1)
      expect(firedCount).toBe(0)

      await vi.advanceTimersByTimeAsync(1)
      expect(firedCount).toBe(1)

      await vi.advanceTimersByTimeAsync(DAY_MS)
      expect(firedCount).toBe(1)
      expect(vi.getTimerCount()).toBe(0)
    },
  )

  it('a timer can be cancelled during the second chunk of its delay', async () => {
    let firedCount = 0
    const timer = systemClock.setTimer(40 * DAY_MS, () => firedCount++)
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)

    timer.cancel()
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)

    expect(firedCount).toBe(0)
    expect(vi.getTimerCount()).toBe(0)
  })

  it('a negative delay is passed to setTimeout as 0, because newer versions of Node warn about it', async () => {
    const setTimeoutSpy = vi.spyOn(globalThis, 'setTimeout')
    let firedCount = 0

    systemClock.setTimer(-5, () => firedCount++)
    const delays = setTimeoutSpy.mock.calls.map(([, delayMs]) => delayMs)
    setTimeoutSpy.mockRestore()
    expect(delays).toEqual([0])

    await vi.advanceTimersByTimeAsync(1)
    expect(firedCount).toBe(1)
  })

  it('keepAlive(false) also applies to the second chunk of a long delay', async () => {
    const setTimeoutSpy = vi.spyOn(globalThis, 'setTimeout')
    const timer = systemClock.setTimer(40 * DAY_MS, () => {})

    timer.keepAlive(true)
    timer.keepAlive(false)
    await vi.advanceTimersByTimeAsync(30 * DAY_MS)

    const hasRefByChunk = setTimeoutSpy.mock.results.map(({ value }) => value.hasRef())
    setTimeoutSpy.mockRestore()
    expect(hasRefByChunk).toEqual([false, false])
  })
})
