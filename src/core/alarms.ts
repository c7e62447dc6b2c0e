// Keeps all timers of a client as alarms in one binary heap, so that even ten thousand leases need only one real timer.
// A real timer fires too late if the machine sleeps or the wall clock jumps forward. So while a lease is held, the real
// timer also fires at short intervals, to check the clocks and run overdue alarms (G5).
import type { Clock, Timer } from './clock.js'
import type { Timeline } from './timeline.js'

/** Something to do at an instant of the client's timeline. */
export interface Alarm {
  atMs: number
  fire(): void
  readonly keepAlive: boolean
  /** The index in the heap, or -1 while the alarm is not set. */
  heapIndex: number
}

/** The longest and the shortest interval between two checks of the clocks while a lease is held. */
const CHECK_EVERY_MS = 250
const CHECK_EVERY_MS_MIN = 10

interface AsyncScope {
  runInAsyncScope<T>(fn: () => T): T
}

/** Loaded without an import, so that this file also runs on platforms without `node:async_hooks`. */
const asyncHooks = (
  globalThis as {
    process?: { getBuiltinModule?(id: string): { AsyncResource: new (type: string) => AsyncScope } | undefined }
  }
).process?.getBuiltinModule?.('node:async_hooks')
/**
 * The real timer serves all callers, so it is set outside their async contexts. Otherwise a tracer would attribute
 * every later renewal and poll to the request that happened to set the timer.
 */
const background: AsyncScope = asyncHooks ? new asyncHooks.AsyncResource('holdfast') : { runInAsyncScope: (fn) => fn() }

export class Alarms {
  readonly #clock: Clock
  readonly #timeline: Timeline
  readonly #onError: (error: unknown) => void
  readonly #heap: Alarm[] = []
  #timer: Timer | undefined
  #timerAtMs = Number.POSITIVE_INFINITY
  /** `timeline.skippedMs` at the time when the timer was set. */
  #timerSkippedMs = 0
  #keepAlive = 0
  #clockCheckers = 0
  #checkEveryMs = CHECK_EVERY_MS

  constructor(clock: Clock, timeline: Timeline, onError: (error: unknown) => void) {
    this.#clock = clock
    this.#timeline = timeline
    this.#onError = onError
  }

  /**
   * Calls `fire` once, at `atMs` or as soon as possible after it. With `keepAlive` false, the process may exit first.
   */
  set(atMs: number, fire: () => void, keepAlive = true): Alarm {
    const alarm: Alarm = { atMs, fire, keepAlive, heapIndex: -1 }
    this.reset(alarm, atMs)
    return alarm
  }

  /** Calls `fn` at the end of this turn of the event loop, or in a microtask if the clock cannot do that. */
  soon(fn: () => void): void {
    if (this.#clock.soon === undefined) queueMicrotask(fn)
    else this.#clock.soon(fn)
  }

  /** Sets an alarm, or moves it if it is already set. */
  reset(alarm: Alarm, atMs: number): void {
    const before = alarm.atMs
    alarm.atMs = atMs
    if (alarm.heapIndex < 0) {
      alarm.heapIndex = this.#heap.push(alarm) - 1
      if (alarm.keepAlive) this.#count(1)
      this.#siftUp(alarm)
    } else if (atMs < before) this.#siftUp(alarm)
    else this.#siftDown(alarm)
    this.#arm(atMs)
  }

  cancel(alarm: Alarm | undefined): void {
    if (alarm !== undefined && alarm.heapIndex >= 0) this.#remove(alarm)
  }

  /** Sets an alarm, with the signature of `Clock.setTimer`, so that `sleep` works with alarms. */
  setTimer(delayMs: number, fire: () => void): Timer {
    let alarm = this.set(this.#timeline.now() + delayMs, fire)
    return {
      cancel: () => this.cancel(alarm),
      keepAlive: (keepAlive) => {
        if (alarm.heapIndex < 0) return
        this.cancel(alarm)
        alarm = this.set(alarm.atMs, fire, keepAlive)
      },
    }
  }

  /** Checks the clocks at least every `everyMs`, until the matching call of `stopClockChecks`. */
  startClockChecks(everyMs: number, nowMs = this.#timeline.now()): void {
    this.#clockCheckers++
    this.#checkEveryMs = Math.min(this.#checkEveryMs, Math.max(CHECK_EVERY_MS_MIN, everyMs))
    this.#arm(nowMs + this.#checkEveryMs)
  }

  stopClockChecks(): void {
    this.#clockCheckers--
    if (this.#clockCheckers === 0) this.#checkEveryMs = CHECK_EVERY_MS
  }

  #tick(): void {
    this.#timer = undefined
    this.#timerAtMs = Number.POSITIVE_INFINITY
    const nowMs = this.#timeline.now()
    for (let top = this.#heap[0]; top !== undefined && top.atMs <= nowMs; top = this.#heap[0]) {
      this.#remove(top)
      try {
        top.fire()
      } catch (error) {
        this.#onError(error)
      }
    }
    const next = this.#heap[0]?.atMs ?? Number.POSITIVE_INFINITY
    const check = this.#clockCheckers > 0 ? nowMs + this.#checkEveryMs : Number.POSITIVE_INFINITY
    if (Math.min(next, check) < Number.POSITIVE_INFINITY) this.#arm(Math.min(next, check))
  }

  /**
   * Ensures that the real timer fires at `atMs` or earlier. Firing early is harmless, so a timer that is already set
   * for an earlier time is normally kept. The exception is a timer that was set before the machine slept. Such a timer
   * would fire late by the length of the sleep, so it is replaced.
   */
  #arm(atMs: number): void {
    const { skippedMs } = this.#timeline
    if (this.#timerAtMs <= atMs && (this.#timer === undefined || this.#timerSkippedMs === skippedMs)) return
    this.#timer?.cancel()
    this.#timerAtMs = Math.min(this.#timerAtMs, atMs)
    this.#timerSkippedMs = skippedMs
    const delayMs = Math.max(0, this.#timerAtMs - this.#timeline.now())
    this.#timer = background.runInAsyncScope(() => this.#clock.setTimer(delayMs, () => this.#tick()))
    if (this.#keepAlive === 0) this.#timer.keepAlive(false)
  }

  #count(change: 1 | -1): void {
    this.#keepAlive += change
    if (this.#keepAlive === (change === 1 ? 1 : 0)) this.#timer?.keepAlive(change === 1)
  }

  #remove(alarm: Alarm): void {
    const last = this.#heap.pop()
    if (last !== undefined && last !== alarm) {
      last.heapIndex = alarm.heapIndex
      this.#heap[last.heapIndex] = last
      this.#siftUp(last)
      this.#siftDown(last)
    }
    alarm.heapIndex = -1
    if (alarm.keepAlive) this.#count(-1)
  }

  #siftUp(alarm: Alarm): void {
    const heap = this.#heap
    let place = alarm.heapIndex
    while (place > 0) {
      const up = (place - 1) >> 1
      const parent = heap[up] as Alarm
      if (parent.atMs <= alarm.atMs) break
      heap[place] = parent
      parent.heapIndex = place
      place = up
    }
    heap[place] = alarm
    alarm.heapIndex = place
  }

  #siftDown(alarm: Alarm): void {
    const heap = this.#heap
    let place = alarm.heapIndex
    for (;;) {
      let down = 2 * place + 1
      if (down >= heap.length) break
      if (down + 1 < heap.length && (heap[down + 1] as Alarm).atMs < (heap[down] as Alarm).atMs) down++
      const child = heap[down] as Alarm
      if (child.atMs >= alarm.atMs) break
      heap[place] = child
      child.heapIndex = place
      place = down
    }
    heap[place] = alarm
    alarm.heapIndex = place
  }
}
