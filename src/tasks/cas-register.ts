// A compare-and-set register: a small JSON value that all processes share, kept as the `meta` of a ten-year lease.
//
// A writer first reads the lease's current claim. It then sends an acquire request that `replaces` that claim. If
// another process has written in between, a different claim holds the lease, and the store refuses the request.
//
// This check works only while the lease is held. If the lease were free, the store would accept any writer, even one
// that had read an outdated value. The lock client can free a lease: when the reply to an acquire is lost, the client
// withdraws the claim. The register therefore bypasses the client and calls the store directly.

import { awaitRecord } from '../client/inspect.js'
import { isPermanent, StoreError } from '../core/errors.js'
import { askPatiently, type CallTimes, Repeats } from '../core/repeats.js'
import { sleep } from '../core/sleep.js'
import type { AcquireRequest, Granted, Json, Refused } from '../protocol/contract.js'
import type { TaskHost } from './task.js'

const REGISTER_TTL_MS = 10 * 365 * 86_400_000
const RETRY_MS = 100

/** The register's content, as read or written. A register that does not exist has the value null and an empty claim. */
export interface RegisterVersion {
  readonly value: Json
  readonly claim: string
}

export class CasRegister {
  readonly #host: TaskHost
  readonly #key: string
  readonly #times: CallTimes

  constructor(host: TaskHost, key: string, times: CallTimes) {
    host.checkKey(key)
    this.#host = host
    this.#key = host.context.prefix + key
    this.#times = times
  }

  /** If an operator has freed the lease, the value stays readable for as long as the store keeps the record. */
  async read(): Promise<RegisterVersion> {
    const record = await awaitRecord(this.#host.context, this.#key, this.#times)
    return { value: record?.meta ?? null, claim: record?.claim ?? '' }
  }

  /**
   * Replaces `previous`. Returns undefined if another process has written since. Failed requests are retried while
   * `mayRetry` returns true. Retries are idempotent, because they use the same claim.
   */
  async write(value: Json, previous: RegisterVersion, mayRetry: () => boolean): Promise<RegisterVersion | undefined> {
    const { context } = this.#host
    const request: AcquireRequest = {
      key: this.#key,
      claim: context.newClaim(),
      holder: context.holder,
      ttlMs: REGISTER_TTL_MS,
      meta: value,
      ...(previous.claim === '' ? {} : { replaces: previous.claim }),
    }
    let uncertain: StoreError | undefined
    for (let attempt = 1; ; attempt++) {
      try {
        const repeats = new Repeats<Granted | Refused>(context, 'an acquire', this.#times)
        const { answer } = await askPatiently(repeats, (call) => context.store.acquire(request, call))
        if (answer.is === 'granted') return { value, claim: request.claim }
        // A refusal with the reason `new` does not come from a competing write. It means that the Kubernetes store has
        // just created the key's record, and must wait `remainingMs` before it can grant the key.
        if (answer.because !== 'new' || !mayRetry()) return undefined
        await sleep(context.alarms, answer.remainingMs)
      } catch (error) {
        if (!(error instanceof StoreError) || isPermanent(error)) throw error
        if (error.outcome === 'unknown') uncertain = error
        await sleep(context.alarms, attempt * RETRY_MS)
        if (!mayRetry()) throw uncertain ?? error
      }
    }
  }
}
