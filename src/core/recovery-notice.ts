// After a warning about a failing store, tells the reader of the log that the outage is over.
//
// One successful call does not prove that, so the notice waits until no call has failed for a while. It only observes
// the calls of its owner, and makes none of its own.

import type { Clock, Timer } from './clock.js'
import { describeDuration } from './durations.js'
import { getOrInsert } from './maps.js'
import { printOutageEnd, type Warning, WINDOW_MS } from './warnings.js'

/** Requests that were lost in an outage time out after the server is back, by default within this time. */
const STABLE_MS = 20_000

/** By clock and store label. Clients that share their warnings' throttle also share this limit of one line a minute. */
const printTimesByClock = new WeakMap<Clock, Map<string, number>>()

export class RecoveryNotice {
  readonly #clock: Clock
  readonly #storeLabel: string
  readonly #isClosed: () => boolean
  #isOwed = false
  #needsWrite = false
  #failedAtMs = Number.NEGATIVE_INFINITY
  #lastRetryAtMs = Number.NEGATIVE_INFINITY
  #timer: Timer | undefined

  /** `storeLabel` is the subject of the notice, such as `the postgres store`. */
  constructor(clock: Clock, storeLabel: string, isClosed: () => boolean) {
    this.#clock = clock
    this.#storeLabel = storeLabel
    this.#isClosed = isClosed
  }

  /** Marks a warning that the notice will follow, unless an event listener takes the warning's place. */
  follow(warning: Warning): Warning {
    const onLogged = (): void => {
      this.#isOwed = true
    }
    return { ...this.supersede(warning), onLogged }
  }

  /** Marks a warning that earns no notice by itself, but whose pending count of repeats a notice cancels. */
  supersede(warning: Warning): Warning {
    return { ...warning, failingStore: this.#storeLabel }
  }

  /** Drops the notice for the warnings so far. */
  cancel(): void {
    this.#isOwed = false
    this.#stopTimer()
  }

  /** The notice also waits for a planned retry, because a store can fail for some keys while it works for others. */
  failed({ isWrite = false, retryInMs = 0 }: { isWrite?: boolean; retryInMs?: number | undefined } = {}): void {
    this.#stopTimer()
    this.#needsWrite ||= isWrite
    this.#failedAtMs = this.#clock.monoMs()
    this.#lastRetryAtMs = Math.max(this.#lastRetryAtMs, this.#failedAtMs + retryInMs)
  }

  /** After a write has failed, only a write counts, because a read-only server still answers reads. */
  succeeded(isWrite = false): void {
    if (isWrite) this.#needsWrite = false
    if (!this.#isOwed || this.#needsWrite || this.#timer !== undefined) return

    this.#printAt(Math.max(this.#clock.monoMs(), this.#lastRetryAtMs) + STABLE_MS)
  }

  #printAt(atMs: number): void {
    this.#timer = this.#clock.setTimer(atMs - this.#clock.monoMs(), () => this.#print())
    this.#timer.keepAlive(false)
  }

  #stopTimer(): void {
    this.#timer?.cancel()
    this.#timer = undefined
  }

  #print(): void {
    const nowMs = this.#clock.monoMs()
    const printTimes = getOrInsert(printTimesByClock, this.#clock, () => new Map())
    const printedAtMs = printTimes.get(this.#storeLabel) ?? Number.NEGATIVE_INFINITY

    const hasOtherClientPrinted = printedAtMs > this.#failedAtMs
    if (this.#isClosed() || hasOtherClientPrinted) this.cancel()
    else if (nowMs < printedAtMs + WINDOW_MS) this.#printAt(printedAtMs + WINDOW_MS)
    else {
      this.cancel()
      printTimes.set(this.#storeLabel, nowMs)
      printOutageEnd(this.#clock, this.#storeLabel, {
        code: 'HOLDFAST_STORE_RECOVERED',
        summary: `${this.#storeLabel} works again`,
        nextStep: `The last failed call was ${describeDuration(nowMs - this.#failedAtMs)} ago`,
      })
    }
  }
}
