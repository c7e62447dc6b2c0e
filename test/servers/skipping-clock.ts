// A clock for tests on real servers whose subject is a timeout or a deadline. The test chooses a duration that never
// passes by itself, waits until its fault is in place, and then skips that duration.
import { type Clock, systemClock, type Timer } from '../../src/core/clock.js'

/** Runs in real time. `skip` moves it forward, and the timers that are then due fire in the next turn. */
export function createSkippingClock(): Clock & { skip(ms: number): void } {
  let skippedMs = 0
  const monoMs = () => systemClock.monoMs() + skippedMs
  const pending = new Set<() => void>()
  return {
    ...systemClock,
    monoMs,
    wallMs: () => systemClock.wallMs() + skippedMs,
    setTimer(delayMs, fn) {
      const atMs = monoMs() + delayMs
      let timer: Timer | undefined
      let keepsAlive = true
      const arm = () => {
        timer?.cancel()
        timer = systemClock.setTimer(atMs - monoMs(), () => pending.delete(arm) && fn())
        timer.keepAlive(keepsAlive)
      }
      pending.add(arm)
      arm()
      return {
        cancel() {
          pending.delete(arm)
          timer?.cancel()
        },
        keepAlive(on) {
          keepsAlive = on
          timer?.keepAlive(on)
        },
      }
    },
    skip(ms) {
      skippedMs += ms
      for (const arm of pending) arm()
    },
  }
}
