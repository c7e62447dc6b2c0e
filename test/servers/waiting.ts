// How the tests wait: for conditions, and where real time has to pass, for that.
import { type Clock, systemClock } from '../../src/core/clock.js'

/** Waits for so many ms: the tests' one way to let real time pass. */
export const realSleep = (ms: number): Promise<void> =>
  new Promise((resolve) => {
    systemClock.setTimer(ms, resolve)
  })

/**
 * Pauses longer after a poll that blocked, such as one that ran `ps`, and late in a long wait. Polls would otherwise
 * take the processor from the tests beside them.
 */
export const pauseAfterPoll = (busyMs: number, waitedMs: number): Promise<void> =>
  realSleep(Math.min(Math.max(10, 3 * busyMs, waitedMs / 10), 100))

/** Resolves with the first truthy answer. Rejects when it does not come. */
export async function waitUntil<T>(
  what: string,
  condition: () => Promise<T> | T,
  withinMs = 30_000,
): Promise<NonNullable<T>> {
  const sinceMs = systemClock.monoMs()
  while (true) {
    const startMs = systemClock.monoMs()
    const pending = condition()
    const busyMs = systemClock.monoMs() - startMs
    const answer = await pending
    if (answer) return answer
    if (systemClock.monoMs() > sinceMs + withinMs) throw new Error(`not within ${withinMs} ms: ${what}`)
    await pauseAfterPoll(busyMs, startMs - sinceMs)
  }
}

/**
 * A clock on which a minute has passed once a timer was set: the first answer comes too late, and before its time limit
 * is noticed.
 */
export function createLateClock(): Clock {
  let lateMs = 0
  return {
    ...systemClock,
    monoMs: () => systemClock.monoMs() + lateMs,
    setTimer(delayMs, fn) {
      lateMs = 60_000
      return systemClock.setTimer(delayMs, fn)
    },
  }
}
