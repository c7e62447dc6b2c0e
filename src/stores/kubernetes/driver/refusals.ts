// Tracks how long the API server has refused the account. A starting server answers 401 and 403 until it has loaded
// accounts and roles, so these errors become permanent only after a while.

import type { Clock } from '../../../core/clock.js'
import type { StoreError } from '../../../core/errors.js'
import { BoundedMap } from '../../shared/versioned/bounded-map.js'
import { type ApiRequest, failure, refusesAccount } from './failure.js'

/** Three times as long as servers were reported to refuse after their start (kubernetes/kubernetes#65785). */
const START_MS = 15_000
const KNOWN_MAX = 10_000

export class Refusals {
  readonly #clock: Clock
  /** The start of the current series of 401 and 403, by verb and Lease name. */
  readonly #sinceMs = new BoundedMap<number>(KNOWN_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Notes a response. `error` is undefined for a success. */
  answered(request: ApiRequest, error?: unknown): void {
    const what = nameOf(request)
    if (!refusesAccount(error)) this.#sinceMs.delete(what)
    else if (!this.#sinceMs.has(what)) this.#sinceMs.set(what, this.#clock.monoMs())
  }

  /** Builds the StoreError, which is temporary while the server may still be starting. */
  failure(error: unknown, request: ApiRequest): StoreError {
    const nowMs = this.#clock.monoMs()
    const forMs = nowMs - (this.#sinceMs.get(nameOf(request)) ?? nowMs)
    return failure(error, request, refusesAccount(error) && forMs < START_MS)
  }
}

const nameOf = ({ verb, name = '' }: ApiRequest): string => `${verb} ${name}`
