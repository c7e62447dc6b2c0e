// Tracks how long the API server has refused the account. A starting server answers 401 and 403 until it has loaded
// accounts and roles, so these errors become permanent only after a while.

import type { Clock } from '../../../core/clock.js'
import type { StoreError } from '../../../core/errors.js'
import { BoundedMap } from '../../shared/versioned/bounded-map.js'
import { type ApiRequest, refusesAccount, toStoreError } from './failure.js'

/** How long 401 and 403 count as temporary: three times the delay reported in kubernetes/kubernetes#65785. */
const START_MS = 15_000
const SERIES_MAX = 10_000

export class Refusals {
  readonly #clock: Clock
  /** When each unbroken series of 401 and 403 began, by verb and Lease name. */
  readonly #sinceMs = new BoundedMap<number>(SERIES_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Records a response. `error` is undefined for a success. */
  record(request: ApiRequest, error?: unknown): void {
    const key = keyOf(request)
    if (!refusesAccount(error)) this.#sinceMs.delete(key)
    else if (!this.#sinceMs.has(key)) this.#sinceMs.set(key, this.#clock.monoMs())
  }

  /** Builds the StoreError, which is temporary while the server may still be starting. */
  toStoreError(error: unknown, request: ApiRequest): StoreError {
    const nowMs = this.#clock.monoMs()
    const forMs = nowMs - (this.#sinceMs.get(keyOf(request)) ?? nowMs)
    return toStoreError(error, request, refusesAccount(error) && forMs < START_MS)
  }
}

const keyOf = ({ verb, name = '' }: ApiRequest): string => `${verb} ${name}`
