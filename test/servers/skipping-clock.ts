// A clock for tests on real servers whose subject is a timeout or a deadline. The test chooses a duration too long
// to elapse in real time, waits until its fault is in place, and then skips that duration.
import { type Clock, systemClock, type Timer } from '../../src/core/clock.js'

/** Runs in real time. `skip` moves it forward, and the timers that are then due fire asynchronously. */
export function createSkippingClock(): Clock & { skip(ms: number): void } {
  let skippedMs = 0
  const monoMs = () => systemClock.monoMs() + skippedMs

  /** For each pending timer, a function that schedules it again for its remaining time. */
  const pendingTimers = new Set<() => void>()

  return {
    ...systemClock,
    monoMs,
    wallMs: () => systemClock.wallMs() + skippedMs,
    setTimer(delayMs, callback) {
      const dueAtMs = monoMs() + delayMs
      let timer: Timer | undefined
      let keepsAlive = true

      const schedule = () => {
        timer?.cancel()
        timer = systemClock.setTimer(dueAtMs - monoMs(), () => pendingTimers.delete(schedule) && callback())
        timer.keepAlive(keepsAlive)
      }
      pendingTimers.add(schedule)
      schedule()

      return {
        cancel() {
          pendingTimers.delete(schedule)
          timer?.cancel()
        },
        keepAlive(isOn) {
          keepsAlive = isOn
          timer?.keepAlive(isOn)
        },
      }
    },
    skip(ms) {
      skippedMs += ms
      for (const schedule of pendingTimers) schedule()
    },
  }
}
