// Limits the number of requests in flight, and queues the rest. If thousands were sent together, most of them would
// time out while the store works through the others.
//
// A store that batches needs more requests in flight to fill its batches. Its limit is the number of requests that it
// has answered within the last short period, so the requests in flight take about one period, far less than their
// timeout. If the store slows down, for whatever reason, the limit falls back.

import { StoreError } from './errors.js'
import { Fifo } from './fifo.js'
import type { Timeline } from './timeline.js'

/** High enough to keep any kind of store busy, and low enough for each request to be answered in time. */
const IN_FLIGHT = 64
/** The highest limit for a store that batches. With 512 callers, it doubles the throughput of Postgres 1 ms away. */
const IN_FLIGHT_BATCHED = 512
/** The period is a twentieth of the request's timeout. The maximum protects renewals, whose timeouts may be shorter. */
const PERIODS_PER_TIMEOUT = 20
const PERIOD_MS_MAX = 100

/** A request that may have to wait before it is sent. */
export interface LimitedRequest {
  /** The timeout starts when `send` is called. Time in the queue is not included. */
  readonly timeoutMs: number
  /** False if the caller has given up, in which case the request is dropped. */
  readonly isWanted: boolean
  send(nowMs: number): void
  /** Fails a request that was never sent. */
  reject(error: StoreError): void
}

export class RequestLimiter {
  readonly #timeline: Timeline
  readonly #batches: boolean
  readonly #waiting = new Fifo<LimitedRequest>()
  #inFlight = 0
  #isSending = false
  /**
   * The time of the store's last answer, from which the store's silence is measured. It is also reset when a request
   * enters the empty queue, so that an idle period does not count as silence.
   */
  #answeredMs = 0
  #periodStartMs = Number.NEGATIVE_INFINITY
  #countedFromMs = Number.NEGATIVE_INFINITY
  /**
   * The answers of the current period. Requests sent before `#countedFromMs` are left out, because a large batch that
   * took long delivers all its answers at the same moment, and would look like a fast store.
   */
  #answers = 0
  /** The store's throughput in the previous period. */
  #answersPerMs = 0

  /** `batches` is the store's capability of that name. */
  constructor(timeline: Timeline, batches = false) {
    this.#timeline = timeline
    this.#batches = batches
  }

  /** Sends a request, now or when others have ended. */
  start(request: LimitedRequest, nowMs: number): void {
    if (this.#inFlight < this.#limitFor(request, nowMs)) {
      this.#inFlight++
      request.send(nowMs)
      return
    }
    if (this.#waiting.size === 0) this.#answeredMs = nowMs
    this.#waiting.push(request)
  }

  /** The store has answered a request that was sent at `sentMs`. */
  answered(sentMs: number): void {
    this.#inFlight--
    if (sentMs >= this.#countedFromMs) this.#answers++
    this.answeredLate()
  }

  /** The store has answered a request that had timed out. */
  answeredLate(): void {
    if (this.#waiting.size === 0) return
    this.#answeredMs = this.#timeline.now()
    this.#sendNext(this.#answeredMs)
  }

  /**
   * A request has timed out, but a late answer would still be accepted. Normally a queued request is sent in its place.
   * If the store has been silent for a whole timeout, nothing is sent yet: `answeredLate` or `failedLate` deals with
   * the queue later.
   */
  overdue({ timeoutMs }: LimitedRequest): void {
    this.#inFlight--
    const nowMs = this.#timeline.now()
    if (nowMs - this.#answeredMs < timeoutMs) this.#sendNext(nowMs)
  }

  /** A request has failed or timed out. If the store was silent for a whole timeout, the queued requests fail too. */
  failed(request: LimitedRequest): void {
    this.#inFlight--
    this.failedLate(request)
  }

  /** A request that was reported to `overdue` has failed, or the wait for its late answer has ended. */
  failedLate({ timeoutMs }: LimitedRequest): void {
    if (this.#waiting.size === 0) return
    const nowMs = this.#timeline.now()
    const silentMs = nowMs - this.#answeredMs
    if (silentMs >= timeoutMs) {
      const waiting = [...this.#waiting]
      while (this.#waiting.size > 0) this.#waiting.shift()
      const message = `the request was not sent: the store has not responded for ${Math.round(silentMs)} ms; check that it is reachable`
      for (const request of waiting) request.reject(new StoreError(message, { outcome: 'none' }))
    }
    this.#sendNext(nowMs)
  }

  /**
   * A request that fails at once calls `failed` from inside `send`, and `failed` calls this method again. `#isSending`
   * stops that recursion, which could otherwise go as deep as the queue is long.
   */
  #sendNext(nowMs: number): void {
    if (this.#isSending) return
    this.#isSending = true
    for (let next = this.#waiting.first; next !== undefined; next = this.#waiting.first) {
      if (this.#inFlight >= this.#limitFor(next, nowMs)) break
      this.#waiting.shift()
      if (next.isWanted) {
        this.#inFlight++
        next.send(nowMs)
      } else next.reject(new StoreError('the request was not sent: its caller cancelled it', { outcome: 'none' }))
    }
    this.#isSending = false
  }

  /** Returns the current limit. Starts a new period if the current one has ended. */
  #limitFor({ timeoutMs }: LimitedRequest, nowMs: number): number {
    if (!this.#batches) return IN_FLIGHT
    const periodMs = Math.min(timeoutMs / PERIODS_PER_TIMEOUT, PERIOD_MS_MAX)
    const elapsedMs = nowMs - this.#periodStartMs
    if (elapsedMs >= periodMs) {
      this.#answersPerMs = this.#answers / elapsedMs
      this.#answers = 0
      this.#periodStartMs = nowMs
      this.#countedFromMs = nowMs - periodMs
    }
    return Math.min(Math.max(IN_FLIGHT, this.#answers, this.#answersPerMs * periodMs), IN_FLIGHT_BATCHED)
  }
}
