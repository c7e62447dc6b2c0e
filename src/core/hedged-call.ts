// Tracks the requests of one operation, such as an acquire. When a request times out, the caller sends it again. The
// first request may only be slow, so its answer can still arrive. The caller uses whichever answer arrives first.

import type { HoldfastError } from './errors.js'
import type { CallContext, CallOptions, StoreCaller, StoreCallerOptions } from './store-call.js'

/** An answer, and the time when the request that it answers was sent. */
export interface TimedAnswer<T> {
  readonly answer: T
  readonly sentMs: number
}

/** The two time limits of a call. */
export interface CallTimeouts {
  readonly callTimeoutMs: number
  /** How long after `callTimeoutMs` a late answer is still accepted. */
  readonly lateMs: number
}

/**
 * The upper bound of `callTimeoutMs` plus `lateMs`. If the store hangs, even a caller that makes a single attempt is
 * blocked for that sum. The bound keeps this wait short when the ttl is long.
 */
const ANSWER_MS_MAX = 15_000

/**
 * Returns the `lateMs` that goes with the default `callTimeoutMs`. An application that sets its own `callTimeoutMs`
 * expects a hard limit, so in that case the client uses a `lateMs` of 0 instead of this function.
 */
export const defaultLateMs = (ttlMs: number, callTimeoutMs: number): number =>
  Math.min(ANSWER_MS_MAX, ttlMs / 2) - callTimeoutMs

/**
 * The `lateMs` for a call whose failure does little harm, such as a release. The caller waits for a late answer only if
 * the store is known to be slow.
 */
export const lateMsIfSlow = (caller: StoreCaller, { lateMs }: CallTimeouts): number => (caller.isSlow ? lateMs : 0)

export interface HedgedCallOptions<T> extends Pick<StoreCallerOptions<T>, 'key' | 'keepAlive' | 'limit' | 'onSettled'> {
  /**
   * An answer can arrive between two attempts, while neither `ask` nor `late` is waiting. This function decides whether
   * to keep that answer. The next `ask` or `late` returns a kept answer at once, without sending a request. Default:
   * every answer is kept.
   */
  shouldKeepLateAnswer?(answer: T): boolean
}

export class HedgedCall<T> {
  readonly #context: CallContext
  readonly #what: string
  readonly #times: CallTimeouts
  /** The requests that the store has neither answered nor failed. */
  #running = 0
  #lastSentMs = 0
  #isEnded = false
  #kept: TimedAnswer<T> | undefined
  #resolve: ((answered: TimedAnswer<T>) => void) | undefined
  #endLate: ((error?: HoldfastError) => void) | undefined

  /** `what` names the request in error messages. */
  constructor(context: CallContext, what: string, times: CallTimeouts) {
    this.#context = context
    this.#what = what
    this.#times = times
  }

  /** Whether a request that has timed out may still be answered. */
  get isLateAnswerPossible(): boolean {
    return this.#running > 0 && this.#times.lateMs > 0
  }

  /**
   * Sends a request, and resolves with the next answer that arrives, even if that answer belongs to an earlier request.
   * Rejects if the new request fails or times out first.
   */
  send(
    send: (call: CallOptions, nowMs: number) => Promise<T>,
    options: HedgedCallOptions<T> = {},
  ): Promise<TimedAnswer<T>> {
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
        else if (options.shouldKeepLateAnswer?.(answer) ?? true) this.#kept = { answer, sentMs }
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

  /**
   * Waits for a late answer to the requests that have timed out. Without an answer, rejects with the store's last
   * error, or else with `timeout`.
   */
  waitForLateAnswer(timeout: unknown): Promise<TimedAnswer<T>> {
    const { alarms } = this.#context
    const { callTimeoutMs, lateMs } = this.#times
    if (this.#kept === undefined && (this.#running === 0 || lateMs === 0 || this.#isEnded))
      return Promise.reject(timeout)
    const alarm = alarms.set(this.#lastSentMs + callTimeoutMs + lateMs, () => this.#endLate?.())
    return new Promise<TimedAnswer<T>>((resolve, reject) => {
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

  /**
   * Rejects a pending `late` call and drops the requests that are not sent yet. A request that was already sent is not
   * aborted at once: its signal aborts the next time the store reads the `signal` property.
   */
  end(): void {
    this.#isEnded = true
    this.#endLate?.()
  }

  /** Passes the next answer to `resolve`. If an earlier answer was kept, passes that one at once and returns false. */
  #waitForAnswer(resolve: (answered: TimedAnswer<T>) => void): boolean {
    const kept = this.#kept
    this.#kept = undefined
    if (kept === undefined) this.#resolve = resolve
    else resolve(kept)
    return kept === undefined
  }
}

/**
 * Makes a call that is safe to repeat. After a timeout the request is sent once more. Returns the first answer to
 * either request.
 */
export async function sendWithOneRetry<T>(
  repeats: HedgedCall<T>,
  send: (call: CallOptions) => Promise<T>,
  options?: HedgedCallOptions<T>,
): Promise<TimedAnswer<T>> {
  try {
    return await repeats.send(send, options)
  } catch (error) {
    if (!repeats.isLateAnswerPossible) throw error
    return await repeats.send(send, options).catch(() => repeats.waitForLateAnswer(error))
  } finally {
    repeats.end()
  }
}
