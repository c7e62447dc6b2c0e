// The only file of the library that reads a clock or sets a timer. All other code receives a Clock, so that tests and
// the simulation can control time.
import { runUntraced } from './telemetry.js'

/** A timer that has been set. */
export interface Timer {
  /** Prevents the timer from firing. Does nothing if it has fired. */
  cancel(): void
  /** Sets whether the timer keeps the process alive. For a new timer, this is on. */
  keepAlive(on: boolean): void
}

/** The clocks of one process, and its timers. All times are in ms. */
export interface Clock {
  /** The time since an arbitrary start. It never jumps, but may stand still while the machine sleeps. */
  monoMs(): number
  /** The time since 1970. It keeps advancing while the machine sleeps, but may be set forward and back. */
  wallMs(): number
  /** Calls `fn` once, not before `delayMs` have passed. */
  setTimer(delayMs: number, fn: () => void): Timer
  /** Calls `fn` at the end of this turn of the event loop, like `setImmediate`. Default: in a microtask. */
  soon?(fn: () => void): void
}

/** `setTimeout` fires after 1 ms if its delay is longer than this, so a longer delay is split into chunks. */
const LONGEST_DELAY_MS = 2 ** 31 - 1

/** The clocks and timers of this machine. */
export const systemClock: Clock = {
  // `performance` is looked up at each call, because the fake timers of test runners replace it.
  monoMs: () => performance.now(),
  wallMs: () => Date.now(),
  setTimer(delayMs, fn) {
    let remainingMs = delayMs
    let keepsAlive = true
    let handle: ReturnType<typeof setTimeout>
    const startNextChunk = () => {
      const chunkMs = Math.min(Math.max(remainingMs, 0), LONGEST_DELAY_MS)
      remainingMs -= chunkMs
      handle = setTimeout(remainingMs > 0 ? startNextChunk : fn, chunkMs)
      if (!keepsAlive) unref(handle)
    }

    // Polls and retries set each timer from the previous one, and would otherwise stay in their first caller's trace.
    runUntraced(startNextChunk)

    return {
      cancel: () => clearTimeout(handle),
      keepAlive(on) {
        if (on === keepsAlive) return
        keepsAlive = on
        if (on) ref(handle)
        else unref(handle)
      },
    }
  },
  soon: (fn) => void (typeof setImmediate === 'function' ? setImmediate(fn) : queueMicrotask(fn)),
}

// In browsers a timer is a number, which keeps nothing alive.
type TimeoutHandle = { ref?(): void; unref?(): void } | number
const ref = (handle: TimeoutHandle) => typeof handle === 'object' && handle.ref?.()
const unref = (handle: TimeoutHandle) => typeof handle === 'object' && handle.unref?.()
