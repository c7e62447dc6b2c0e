// The repeated requests of one operation. A request that has timed out may be slow rather than lost, so the first answer
// to any of the requests counts.

import type { HoldfastError } from './errors.js'
import type { Caller, CallOptions, RunOptions } from './store-call.js'
import type { Alarms } from './timers.js'

/** An answer, and when its own request was sent. */
export interface Answered<T> {
  readonly answer: T
  readonly sentMs: number
}

/** The two time limits of a call. */
export interface CallTimes {
  readonly callTimeoutMs: number
  /** How long after `callTimeoutMs` a request runs on. */
  readonly lateMs: number
}

/** A caller that makes a single attempt waits for all of this time, so it stays short even with a long ttl. */
const ANSWER_MS_MAX = 15_000

/** The `lateMs` that goes with the default call timeout. A timeout that the application has set is a hard limit. */
export const lateMsOf = (ttlMs: number, callTimeoutMs: number): number =>
  Math.min(ANSWER_MS_MAX, ttlMs / 2) - callTimeoutMs

/** The `lateMs` of a call that has a fallback, such as a release. Its caller waits only for a store known to be slow. */
export const lateMsIfSlow = (caller: Caller, { lateMs }: CallTimes): number => (caller.isSlow ? lateMs : 0)

export interface RepeatOptions<T> extends Pick<RunOptions<T>, 'key' | 'keepAlive' | 'limit' | 'onSettled'> {
  /**
   * Receives an answer that arrives while no `ask` or `late` is waiting. If it returns true, the next `ask` returns that
   * answer without a request. Default: every such answer is kept.
   */
  keeps?(answer: T): boolean
}

export class Repeats<T> {
  readonly #context: { readonly caller: Caller; readonly alarms: Alarms }
  readonly #what: string
  readonly #times: CallTimes
  /** The requests that the store has neither answered nor failed. */
  #running = 0
  #lastSentMs = 0
  #isEnded = false
  #kept: Answered<T> | undefined
  #resolve: ((answered: Answered<T>) => void) | undefined
  #endLate: ((error?: HoldfastError) => void) | undefined

  /** `what` names the request in error messages. */
  constructor(context: { readonly caller: Caller; readonly alarms: Alarms }, what: string, times: CallTimes) {
    this.#context = context
    this.#what = what
    this.#times = times
  }

  /** Whether a request that has timed out still runs on. */
  get isAnswerPossible(): boolean {
    return this.#running > 0 && this.#times.lateMs > 0
  }

  /** Sends a request. Resolves with the first answer to it or to an earlier request. Rejects if this request fails. */
  ask(send: (call: CallOptions, nowMs: number) => Promise<T>, options: RepeatOptions<T> = {}): Promise<Answered<T>> {
    return new Promise((resolve, reject) => {
      if (!this.#waitForAnswer(resolve)) return
      let sentMs = 0
      const counted = (call: CallOptions, nowMs: number) => {
        sentMs = nowMs
        this.#lastSentMs = nowMs
        this.#running++
        return send(call, nowMs)
      }
      const receive = (answer: T) => {
        const waiting = this.#resolve
        this.#running--
        this.#resolve = undefined
        if (waiting !== undefined) waiting({ answer, sentMs })
        else if (options.keeps?.(answer) ?? true) this.#kept = { answer, sentMs }
      }
      const fail = (error: unknown) => {
        if (this.#resolve === resolve) this.#resolve = undefined
        reject(error)
      }
      this.#context.caller
        .run(this.#what, this.#times.callTimeoutMs, counted, {
          key: options.key,
          keepAlive: options.keepAlive,
          limit: options.limit,
          onSettled: options.onSettled,
          lateMs: this.#times.lateMs,
          isWanted: () => !this.#isEnded,
          onLate: receive,
          onFailure: (error) => --this.#running === 0 && this.#endLate?.(error),
        })
        .then(receive, fail)
    })
  }

  /** Waits for the requests that run on. Without an answer, rejects with the store's last error, or else with `timeout`. */
  late(timeout: unknown): Promise<Answered<T>> {
    const { alarms } = this.#context
    const { callTimeoutMs, lateMs } = this.#times
    if (this.#kept === undefined && (this.#running === 0 || lateMs === 0 || this.#isEnded))
      return Promise.reject(timeout)
    const alarm = alarms.set(this.#lastSentMs + callTimeoutMs + lateMs, () => this.#endLate?.())
    return new Promise<Answered<T>>((resolve, reject) => {
      this.#endLate = (error) => {
        this.#resolve = undefined
        reject(error ?? timeout)
      }
      this.#waitForAnswer(resolve)
    }).finally(() => {
      this.#endLate = undefined
      alarms.cancel(alarm)
    })
  }

  /** Ends `late`, drops the requests that are not sent yet, and aborts the signal of the others. */
  end(): void {
    this.#isEnded = true
    this.#endLate?.()
  }

  /** Returns false if an answer was kept, which `resolve` then gets at once. */
  #waitForAnswer(resolve: (answered: Answered<T>) => void): boolean {
    const kept = this.#kept
    this.#kept = undefined
    if (kept === undefined) this.#resolve = resolve
    else resolve(kept)
    return kept === undefined
  }
}

/** Makes a call that is safe to repeat. After a timeout it is sent once more, and the first answer to either counts. */
export async function askPatiently<T>(
  repeats: Repeats<T>,
  send: (call: CallOptions) => Promise<T>,
  options?: RepeatOptions<T>,
): Promise<Answered<T>> {
  try {
    return await repeats.ask(send, options)
  } catch (error) {
    if (!repeats.isAnswerPossible) throw error
    return await repeats.ask(send, options).catch(() => repeats.late(error))
  } finally {
    repeats.end()
  }
}
