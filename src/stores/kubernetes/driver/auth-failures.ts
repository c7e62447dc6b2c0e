// Decides whether a 401 or 403 from the API server is a permanent error. A server that is starting answers 401 and 403
// even to a valid account, until it has loaded accounts and roles. So these errors are treated as temporary at first,
// and as permanent once they have lasted for `STARTUP_GRACE_MS`.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock } from '../../../core/clock.js'
import type { StoreError } from '../../../core/errors.js'
import { type ApiRequest, isAuthFailure, toStoreError } from './failure.js'

/** How long 401 and 403 count as temporary: three times the delay reported in kubernetes/kubernetes#65785. */
const STARTUP_GRACE_MS = 15_000
const TRACKED_REQUESTS_MAX = 10_000

export class AuthFailureTracker {
  readonly #clock: Clock
  /** For each verb and Lease name, the time since which every response has been a 401 or 403. */
  readonly #failingSinceMonoMs = new BoundedMap<number>(TRACKED_REQUESTS_MAX)

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** `error` is undefined for a success. */
  recordResponse(request: ApiRequest, error?: unknown): void {
    const key = toRequestKey(request)
    if (!isAuthFailure(error)) this.#failingSinceMonoMs.delete(key)
    else if (!this.#failingSinceMonoMs.has(key)) this.#failingSinceMonoMs.set(key, this.#clock.monoMs())
  }

  toStoreError(error: unknown, request: ApiRequest): StoreError {
    const nowMs = this.#clock.monoMs()
    const failingForMs = nowMs - (this.#failingSinceMonoMs.get(toRequestKey(request)) ?? nowMs)
    return toStoreError(error, request, isAuthFailure(error) && failingForMs < STARTUP_GRACE_MS)
  }
}

const toRequestKey = ({ verb, name = '' }: ApiRequest): string => `${verb} ${name}`
