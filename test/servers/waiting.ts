// Helpers that wait for a condition, or for real time to pass.
import { type Clock, systemClock } from '../../src/core/clock.js'

/** Sleeps in real time. Tests use only this function to let real time pass. */
export const realSleep = (ms: number): Promise<void> =>
  new Promise((resolve) => {
    systemClock.setTimer(ms, resolve)
  })

type Truthy<T> = Exclude<NonNullable<T>, false>

/** Polls `condition`, and resolves with its first truthy result. Rejects after `withinMs`. */
export function waitUntil<T>(
  description: string,
  condition: () => Promise<T> | T,
  withinMs = 30_000,
): Promise<Truthy<T>> {
  // Pauses longer after a poll that blocked, such as one that ran `ps`, and late in a long wait. Polls would otherwise
  // take CPU time from the tests that run in parallel.
  const pauseMs = (busyMs: number, waitedMs: number) => Math.min(Math.max(10, 3 * busyMs, waitedMs / 10), 100)
  return poll(description, condition, withinMs, pauseMs)
}

/** Like `waitUntil`, but polls every 5 ms. Use it if the condition does work, or a fault must follow immediately. */
export const pollRapidlyUntil: typeof waitUntil = (description, condition, withinMs = 30_000) =>
  poll(description, condition, withinMs, () => 5)

async function poll<T>(
  description: string,
  condition: () => Promise<T> | T,
  withinMs: number,
  pauseMs: (busyMs: number, waitedMs: number) => number,
): Promise<Truthy<T>> {
  const waitStartMs = systemClock.monoMs()
  while (true) {
    const pollStartMs = systemClock.monoMs()
    const pending = condition()
    const busyMs = systemClock.monoMs() - pollStartMs
    const result = await pending
    if (result) return result as Truthy<T>

    if (systemClock.monoMs() > waitStartMs + withinMs) throw new Error(`not within ${withinMs} ms: ${description}`)
    await realSleep(pauseMs(busyMs, pollStartMs - waitStartMs))
  }
}

/**
 * Returns a clock that jumps a minute ahead when its first timer is set, while timers still run in real time. The first
 * response therefore arrives after its deadline, but before the timeout fires.
 */
export function createLateClock(): Clock {
  let offsetMs = 0
  return {
    ...systemClock,
    monoMs: () => systemClock.monoMs() + offsetMs,
    setTimer(delayMs, callback) {
      offsetMs = 60_000
      return systemClock.setTimer(delayMs, callback)
    },
  }
}
