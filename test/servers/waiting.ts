// How the tests wait: for conditions, and where real time has to pass, for that.
import { type Clock, systemClock } from '../../src/core/clock.js'

/** Waits for so many ms: the tests' one way to let real time pass. */
export const realSleep = (ms: number): Promise<void> =>
  new Promise((resolve) => {
    systemClock.setTimer(ms, resolve)
  })

type Truthy<T> = Exclude<NonNullable<T>, false>

/** Polls `condition`, and resolves with its first truthy result. Rejects after `withinMs`. */
export function waitUntil<T>(what: string, condition: () => Promise<T> | T, withinMs = 30_000): Promise<Truthy<T>> {
  // Pauses longer after a poll that blocked, such as one that ran `ps`, and late in a long wait. Polls would otherwise
  // take the processor from the tests beside them.
  const pauseMs = (busyMs: number, waitedMs: number) => Math.min(Math.max(10, 3 * busyMs, waitedMs / 10), 100)
  return poll(what, condition, withinMs, pauseMs)
}

/** Like `waitUntil`, but polls every 5 ms. It is for a condition that does work, or a fault that must follow at once. */
export const pollRapidlyUntil: typeof waitUntil = (what, condition, withinMs = 30_000) =>
  poll(what, condition, withinMs, () => 5)

async function poll<T>(
  what: string,
  condition: () => Promise<T> | T,
  withinMs: number,
  pauseMs: (busyMs: number, waitedMs: number) => number,
): Promise<Truthy<T>> {
  const sinceMs = systemClock.monoMs()
  while (true) {
    const startMs = systemClock.monoMs()
    const pending = condition()
    const busyMs = systemClock.monoMs() - startMs
    const result = await pending
    if (result) return result as Truthy<T>
    if (systemClock.monoMs() > sinceMs + withinMs) throw new Error(`not within ${withinMs} ms: ${what}`)
    await realSleep(pauseMs(busyMs, startMs - sinceMs))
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
