// If thousands of requests were sent together, most would time out while the store works through the others.
// `RequestLimiter` limits the number in flight, and queues the rest. The sender reports how each request ends:
//
//   start ─┬─ answered
//          ├─ failed
//          └─ overdue (timed out, but still running) ── answeredLate or failedLate
//
// A store that batches needs more requests in flight to fill its batches, so its limit is adaptive: it is the number
// of requests answered within the last sampling period. If the store answers 300 requests in 100 ms, 300 may be in
// flight, and they take about 100 ms, far less than their timeout. If the store slows down, the limit falls again.

import { StoreError } from './errors.js'
import { Fifo } from './fifo.js'
import type { Timeline } from './timeline.js'

/** High enough to keep any kind of store busy, and low enough for each request to be answered in time. */
const BASE_LIMIT = 64
/** The highest limit for a store that batches. With 512 callers, it doubles the throughput of Postgres 1 ms away. */
const BATCHING_LIMIT_MAX = 512
/** A sampling period is 1/20 of the request's timeout. The cap protects renewals, whose timeouts may be shorter. */
const PERIODS_PER_TIMEOUT = 20
const PERIOD_MS_MAX = 100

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
  readonly #isBatchingStore: boolean
  readonly #queue = new Fifo<LimitedRequest>()
  #inFlight = 0
  #isDrainingQueue = false
  /** Also reset when a request enters the empty queue, so that an idle store does not look unresponsive. */
  #lastAnswerAtMs = 0

  #periodStartedAtMs = Number.NEGATIVE_INFINITY
  /**
   * Requests sent before this time do not count toward the throughput, because a large, slow batch delivers all its
   * answers at the same moment, and would look like a fast store.
   */
  #sampleCutoffAtMs = Number.NEGATIVE_INFINITY
  #answersThisPeriod = 0
  #lastPeriodAnswersPerMs = 0

  constructor(timeline: Timeline, isBatchingStore = false) {
    this.#timeline = timeline
    this.#isBatchingStore = isBatchingStore
  }

  start(request: LimitedRequest, nowMs: number): void {
    if (this.#inFlight < this.#currentLimit(request, nowMs)) {
      this.#inFlight++
      request.send(nowMs)
      return
    }

    if (this.#queue.size === 0) this.#lastAnswerAtMs = nowMs
    this.#queue.push(request)
  }

  answered(sentAtMs: number): void {
    this.#inFlight--
    if (sentAtMs >= this.#sampleCutoffAtMs) this.#answersThisPeriod++
    this.answeredLate()
  }

  /** Frees no slot, because `overdue` or `answered` has already done so. */
  answeredLate(): void {
    if (this.#queue.size === 0) return
    this.#lastAnswerAtMs = this.#timeline.now()
    this.#drainQueue(this.#lastAnswerAtMs)
  }

  /**
   * Frees the slot of a request that has timed out, but whose late answer would still be accepted. If the store has
   * answered nothing for a whole timeout, the queue stays paused until `answeredLate` or `failedLate`.
   */
  overdue({ timeoutMs }: LimitedRequest): void {
    this.#inFlight--
    const nowMs = this.#timeline.now()
    const isStoreResponsive = nowMs - this.#lastAnswerAtMs < timeoutMs
    if (isStoreResponsive) this.#drainQueue(nowMs)
  }

  /** If the store has answered nothing for a whole timeout, this also rejects all queued requests. */
  failed(request: LimitedRequest): void {
    this.#inFlight--
    this.failedLate(request)
  }

  /** A request that was reported to `overdue` has failed, or the wait for its late answer has ended. */
  failedLate({ timeoutMs }: LimitedRequest): void {
    if (this.#queue.size === 0) return

    const nowMs = this.#timeline.now()
    const unresponsiveForMs = nowMs - this.#lastAnswerAtMs
    if (unresponsiveForMs >= timeoutMs) {
      const queuedRequests = [...this.#queue]
      while (this.#queue.size > 0) this.#queue.shift()
      const message = `the request was not sent: the store has not responded for ${Math.round(unresponsiveForMs)} ms; check that it is reachable`
      for (const request of queuedRequests) request.reject(new StoreError(message, { outcome: 'none' }))
    }

    this.#drainQueue(nowMs)
  }

  /**
   * A request that fails synchronously calls `failed` from inside `send`, which calls this method again.
   * `#isDrainingQueue` stops that recursion, which could otherwise go as deep as the queue is long.
   */
  #drainQueue(nowMs: number): void {
    if (this.#isDrainingQueue) return

    this.#isDrainingQueue = true
    for (let next = this.#queue.first; next !== undefined; next = this.#queue.first) {
      if (this.#inFlight >= this.#currentLimit(next, nowMs)) break
      this.#queue.shift()
      if (next.isWanted) {
        this.#inFlight++
        next.send(nowMs)
      } else next.reject(new StoreError('the request was not sent: its caller cancelled it', { outcome: 'none' }))
    }
    this.#isDrainingQueue = false
  }

  /** Also starts a new sampling period if the current one has ended. */
  #currentLimit({ timeoutMs }: LimitedRequest, nowMs: number): number {
    if (!this.#isBatchingStore) return BASE_LIMIT

    const periodMs = Math.min(timeoutMs / PERIODS_PER_TIMEOUT, PERIOD_MS_MAX)
    const elapsedMs = nowMs - this.#periodStartedAtMs
    if (elapsedMs >= periodMs) {
      this.#lastPeriodAnswersPerMs = this.#answersThisPeriod / elapsedMs
      this.#answersThisPeriod = 0
      this.#periodStartedAtMs = nowMs
      this.#sampleCutoffAtMs = nowMs - periodMs
    }

    return Math.min(
      Math.max(BASE_LIMIT, this.#answersThisPeriod, this.#lastPeriodAnswersPerMs * periodMs),
      BATCHING_LIMIT_MAX,
    )
  }
}
