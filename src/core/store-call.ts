// One call to a store, with a timeout. A store that hangs must not hang its callers, and every failure becomes a
// HoldfastError that says whether the request may have been applied (G13).

import { HoldfastError, StoreError } from './errors.js'
import type { LimitedRequest, RequestLimit } from './request-limit.js'
import type { Timeline } from './timeline.js'
import type { Alarm, Alarms } from './timers.js'

/** The time limit of one call to a store. A store may ignore it, because the client also enforces it. */
export interface CallOptions {
  /** The timeout of this call in ms. */
  readonly timeoutMs?: number
  /** Aborts when the caller has stopped waiting for the answer. */
  readonly signal?: AbortSignal
}

/** Learns how the calls of a `Caller` end. */
export interface CallObserver {
  answered(): void
  /** Called only for calls that name their `key`. */
  failed(error: HoldfastError, key: string): void
}

export interface RunOptions<T> {
  /** The key that the call is about, or one of its keys. */
  readonly key?: string | undefined
  /** With `false`, the process may exit before the answer arrives. */
  readonly keepAlive?: boolean
  /** Delays the request while too many others are in flight. */
  readonly limit?: RequestLimit
  /** Checked before a delayed request is sent. If it returns false, the request is dropped. */
  isWanted?(): boolean
  /** Called once it is certain that the request cannot be applied later. This can be after the timeout, or never. */
  onSettled?(): void
  /** Receives an answer that arrives after the timeout. */
  onLate?(answer: T): void
}

type Send<T> = (call: CallOptions, nowMs: number) => Promise<T>

export class Caller {
  readonly #alarms: Alarms
  readonly #timeline: Timeline
  readonly #observer: CallObserver | undefined

  constructor(alarms: Alarms, timeline: Timeline, observer?: CallObserver) {
    this.#observer = observer
    this.#alarms = alarms
    this.#timeline = timeline
  }

  /** Calls `send` and waits at most `timeoutMs` for its answer. `what` names the request in error messages. */
  run<T>(what: string, timeoutMs: number, send: Send<T>, options: RunOptions<T> = {}): Promise<T> {
    const call = new Call(this.#alarms, this.#observer, what, timeoutMs, send, options)
    if (options.limit === undefined) call.send(this.#timeline.now())
    else options.limit.start(call, this.#timeline.now())
    return call.answer
  }
}

/** Every operation makes a call, so one object serves both as the store's options and as the timeout's alarm. */
class Call<T> implements CallOptions, Alarm, LimitedRequest {
  readonly timeoutMs: number
  readonly keepAlive: boolean
  readonly answer: Promise<T>
  atMs = 0
  place = -1
  reject!: (error: HoldfastError) => void
  #resolve!: (answer: T) => void
  readonly #alarms: Alarms
  readonly #observer: CallObserver | undefined
  readonly #what: string
  readonly #send: Send<T>
  readonly #options: RunOptions<T>
  #controller: AbortController | undefined
  #timeout: StoreError | undefined

  constructor(
    alarms: Alarms,
    observer: CallObserver | undefined,
    what: string,
    timeoutMs: number,
    send: Send<T>,
    options: RunOptions<T>,
  ) {
    this.#alarms = alarms
    this.#observer = observer
    this.#what = what
    this.#send = send
    this.#options = options
    this.timeoutMs = timeoutMs
    this.keepAlive = options.keepAlive ?? true
    this.answer = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.reject = reject
    })
  }

  /** Created on first use, because a signal is expensive and most stores never read it. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController()
    if (this.#timeout !== undefined) this.#controller.abort(this.#timeout)
    return this.#controller.signal
  }

  get isWanted(): boolean {
    return this.#options.isWanted?.() ?? true
  }

  send(nowMs: number): void {
    try {
      this.#send(this, nowMs).then(this.#answered.bind(this), this.#failed.bind(this))
      this.#alarms.reset(this, nowMs + this.timeoutMs)
    } catch (thrown) {
      this.#failed(thrown)
    }
  }

  /** The timeout has passed. */
  fire(): void {
    const message = `the store did not answer ${this.#what} within ${Math.round(this.timeoutMs)} ms`
    this.#timeout = new StoreError(message, { outcome: 'unknown' })
    this.#fail(this.#timeout)
    this.#controller?.abort(this.#timeout)
  }

  #answered(answer: T): void {
    this.#alarms.cancel(this)
    this.#options.onSettled?.()
    if (this.#timeout === undefined) {
      this.#resolve(answer)
      this.#observer?.answered()
      this.#options.limit?.answered()
    } else this.#options.onLate?.(answer)
  }

  #failed(thrown: unknown): void {
    this.#alarms.cancel(this)
    const error = asHoldfastError(this.#what, thrown)
    if (!mayHaveBeenApplied(error)) this.#options.onSettled?.()
    if (this.#timeout === undefined) this.#fail(error)
  }

  #fail(error: HoldfastError): void {
    const { key, limit } = this.#options
    this.reject(error)
    limit?.failed(this)
    if (key !== undefined) this.#observer?.failed(error, key)
  }
}

/** Whether the request that failed with this error may have reached the store, or may still reach it. */
export const mayHaveBeenApplied = (error: unknown): boolean => error instanceof StoreError && error.outcome !== 'none'

/** A foreign error does not say whether the request was applied, so its outcome is `unknown`. */
function asHoldfastError(what: string, thrown: unknown): HoldfastError {
  if (thrown instanceof HoldfastError) return thrown
  const text = thrown instanceof Error ? thrown.message : String(thrown)
  return new StoreError(`the store failed to answer ${what}: ${text}`, { outcome: 'unknown', cause: thrown })
}
