// `clear` does not delete a namespace's entries. It changes the namespace's epoch, a generation that each entry records
// when its load begins, and entries of another epoch count as misses.
//
// To spare most reads a command, a process caches the epoch for `STATUS_TRUST_MS`. `clear` waits longer than that, so
// no process uses the old epoch once it returns. Only reads trigger a refresh.

import type { CacheConnection } from '../backend/connection.js'
import type { InvalidationSubscriber } from '../local/invalidation-subscriber.js'
import { CACHE_EPOCH } from '../names.js'
import { type CacheTime, STATUS_REFRESH_MS, STATUS_TRUST_MS } from '../time.js'
import type { LoadLimit } from './load-limit.js'

export interface EpochStatus {
  /** The epoch of the whole cache, followed by that of the namespace. */
  readonly epoch: string
  /** The store's clock showed this time at some instant between the next two, which are on this process's clock. */
  readonly storeTimeMs: number
  readonly requestedAtMs: number
  readonly receivedAtMs: number
  readonly disconnectCount: number
}

interface StatusRequest {
  readonly requestedAtMs: number
  readonly disconnectCount: number
  readonly response: Promise<EpochStatus>
}

interface EpochContext {
  readonly time: CacheTime
  readonly connection: CacheConnection
  readonly subscriber: InvalidationSubscriber
  readonly loadLimit: LoadLimit
  onCacheEpoch(cacheEpoch: string | undefined, tracker: EpochTracker): void
}

export class EpochTracker {
  readonly #context: EpochContext
  readonly #epochName: string
  #lastStatus: EpochStatus | undefined
  #pendingRequest: StatusRequest | undefined
  #lastCacheEpoch: string | undefined

  constructor(context: EpochContext, epochName: string) {
    this.#context = context
    this.#epochName = epochName
  }

  /** Also refreshes an aging status in the background. */
  statusIfTrusted(nowMs: number): EpochStatus | undefined {
    const status = this.#lastStatus
    if (status === undefined || nowMs - status.requestedAtMs >= STATUS_TRUST_MS) return undefined
    // The store begins a new epoch when it may have lost invalidations, as in a restart, which can take less than
    // `STATUS_TRUST_MS`. So a status is never trusted across a disconnect.
    if (status.disconnectCount !== this.#context.connection.link.breaks) return undefined

    if (nowMs - status.requestedAtMs >= STATUS_REFRESH_MS && this.#pendingRequest === undefined) this.fetchStatus()
    return status
  }

  fetchStatus(): Promise<EpochStatus> {
    const requestedAtMs = this.#context.time.now()
    const { breaks: disconnectCount } = this.#context.connection.link
    const pending = this.#pendingRequest
    const canTrustPending =
      pending !== undefined &&
      pending.disconnectCount === disconnectCount &&
      requestedAtMs - pending.requestedAtMs < STATUS_TRUST_MS
    if (canTrustPending) return pending.response

    const request = { requestedAtMs, disconnectCount, response: this.#requestStatus(requestedAtMs, disconnectCount) }
    this.#pendingRequest = request
    const finishRequest = (status: EpochStatus | undefined) => {
      // Ignore the response if `forget` or a newer request has superseded this request.
      if (this.#pendingRequest !== request) return
      this.#pendingRequest = undefined
      this.#lastStatus = status
    }
    request.response.then(finishRequest, () => finishRequest(this.#lastStatus))
    return request.response
  }

  forget(): void {
    this.#lastStatus = undefined
    this.#pendingRequest = undefined
  }

  async #requestStatus(requestedAtMs: number, disconnectCount: number): Promise<EpochStatus> {
    const { connection, subscriber, loadLimit, time } = this.#context
    const receivedAtRequest = subscriber.receivedSequence
    const { epochs, sequence, nowMs } = await connection.status([CACHE_EPOCH, this.#epochName])
    const [cacheEpoch] = epochs
    subscriber.checkForLostMessages({ sequence, requestedAtMs }, receivedAtRequest)

    // A new epoch of the whole cache turns every entry into a miss, so the database needs protection from the loads.
    if (this.#lastCacheEpoch !== undefined && this.#lastCacheEpoch !== cacheEpoch) loadLimit.startWarmUp()
    this.#lastCacheEpoch = cacheEpoch
    this.#context.onCacheEpoch(cacheEpoch, this)

    return {
      epoch: epochs.join(''),
      storeTimeMs: nowMs,
      requestedAtMs,
      receivedAtMs: time.now(),
      disconnectCount,
    }
  }
}
