// Tracks the epoch of a namespace: a version that `clear` changes. An entry is valid only in the epoch in which its
// load began. A process fetches the epoch and then uses it for `TRUST_MS` without asking again, so most reads need no
// command for the epoch. `clear` waits longer than `TRUST_MS` before it returns, and by then every process has stopped
// using the old epoch. Only reads trigger a refresh: an idle cache sends nothing.
//
// The store also begins a new epoch when it may have lost invalidations, for example in a restart. A restart can take
// less than `TRUST_MS`. So after a broken connection, the process always fetches the epoch again.

import type { CacheConnection } from '../backend/connection.js'
import type { InvalidationSubscriber } from '../local/invalidation-subscriber.js'
import { CACHE_EPOCH } from '../names.js'
import { type CacheTime, STATUS_REFRESH_MS, STATUS_TRUST_MS } from '../time.js'
import type { LoadLimit } from './load-limit.js'

export interface EpochStatus {
  readonly epoch: string
  /**
   * The store's clock showed `storeMs` at some instant between `askedMs` and `answeredMs`. `askedMs` and `answeredMs`
   * come from the clock of this process.
   */
  readonly storeTimeMs: number
  readonly requestedAtMs: number
  readonly receivedAtMs: number
  /** The client's count of broken connections at `askedMs`. */
  readonly disconnectCount: number
}

interface EpochContext {
  readonly time: CacheTime
  readonly connection: CacheConnection
  readonly subscriber: InvalidationSubscriber
  readonly loadLimit: LoadLimit
  onCacheEpoch(cacheEpoch: string | undefined, reader: EpochTracker): void
}

export class EpochTracker {
  readonly #context: EpochContext
  readonly #name: string
  #status: EpochStatus | undefined
  #request: { readonly askedMs: number; readonly breaks: number; readonly answer: Promise<EpochStatus> } | undefined
  #cacheEpoch: string | undefined

  constructor(context: EpochContext, name: string) {
    this.#context = context
    this.#name = name
  }

  /** Returns the last status if it is still trusted. Refreshes an aging status in the background. */
  statusIfTrusted(nowMs: number): EpochStatus | undefined {
    const status = this.#status
    if (status === undefined || nowMs - status.requestedAtMs >= STATUS_TRUST_MS) return undefined
    if (status.disconnectCount !== this.#context.connection.link.breaks) return undefined
    if (nowMs - status.requestedAtMs >= STATUS_REFRESH_MS && this.#request === undefined) this.fetchStatus()
    return status
  }

  /** Fetches the status from the store. Shares a running request if that request is recent enough to be trusted. */
  fetchStatus(): Promise<EpochStatus> {
    const askedMs = this.#context.time.now()
    const { breaks } = this.#context.connection.link
    if (
      this.#request !== undefined &&
      this.#request.breaks === breaks &&
      askedMs - this.#request.askedMs < STATUS_TRUST_MS
    )
      return this.#request.answer
    const request = { askedMs, breaks, answer: this.#read(askedMs, breaks) }
    this.#request = request
    const end = (status: EpochStatus | undefined) => {
      if (this.#request !== request) return
      this.#request = undefined
      this.#status = status
    }
    request.answer.then(end, () => end(this.#status))
    return request.answer
  }

  /** Makes the next read ask the store. */
  forget(): void {
    this.#status = undefined
    this.#request = undefined
  }

  async #read(askedMs: number, breaks: number): Promise<EpochStatus> {
    const { connection, subscriber, loadLimit, time } = this.#context
    const receivedBefore = subscriber.receivedSequence
    const { epochs, sequence, nowMs } = await connection.status([CACHE_EPOCH, this.#name])
    subscriber.checkForLostMessages({ sequence, askedMs }, receivedBefore)
    if (this.#cacheEpoch !== undefined && this.#cacheEpoch !== epochs[0]) loadLimit.startWarmUp()
    this.#cacheEpoch = epochs[0]
    this.#context.onCacheEpoch(epochs[0], this)
    return {
      epoch: epochs.join(''),
      storeTimeMs: nowMs,
      requestedAtMs: askedMs,
      receivedAtMs: time.now(),
      disconnectCount: breaks,
    }
  }
}
