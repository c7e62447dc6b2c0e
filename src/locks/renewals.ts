// A client can hold thousands of leases, each of which must be renewed before it expires. `Renewals` batches them:
// leases that are due in the same turn of the event loop share calls to the store, and each lease has at most one
// renewal pending. A response that arrives after its timeout (a late response) is still valid, and is applied too.

import { backoffMs } from '../core/backoff.js'
import { type LeaseLostError, StoreError } from '../core/errors.js'
import { lateMsIfSlow } from '../core/hedged-call.js'
import { getOrInsert } from '../core/maps.js'
import type { RecoveryNotice } from '../core/recovery-notice.js'
import type { RequestLimiter } from '../core/request-limiter.js'
import type { CallContext } from '../core/store-call.js'
import type { CallOptions, Grant, LeaseStore, RenewOutcome, RenewRequest } from '../protocol/contract.js'
import type { Claim } from './claim.js'
import type { LeaseSettings } from './options.js'

const BATCH_SIZE = 500
const RETRY_DELAY_MS_MIN = 20
const JITTER = 0.1
/** After the process has stalled, all its renewals are due at once. This larger jitter spreads the next ones out. */
const JITTER_AFTER_STALL = 0.5

/**
 * The result `stopping` means that the lease was revoked without `force`. The lease cannot be renewed, but it keeps the
 * key until it expires.
 *
 * `isOverdue` is true if the request timed out and the store has reported no error. The response may still arrive.
 */
export type RenewalResult = (RenewOutcome | { readonly is: 'stopping' }) & { readonly isOverdue?: boolean }

interface RenewalWaiter {
  /** The late response to an earlier renewal also ends the wait, if that renewal was sent at or after this time. */
  readonly sinceMs: number
  resolve(result: RenewalResult): void
}

export interface RenewableLease {
  readonly key: string
  readonly grant: Grant
  readonly claim: Claim
  /** All ids under which the store may have the lease: two while it is being handed over between callers. */
  readonly claims: readonly string[]
  readonly settings: LeaseSettings
  readonly endError: LeaseLostError | undefined
  renewalRequest(): RenewRequest | undefined
  onRenewal(outcome: RenewalResult, sentMs: number): void
}

interface Renewal {
  readonly lease: RenewableLease
  readonly request: RenewRequest
}

interface RenewalsContext extends CallContext {
  readonly store: LeaseStore
  readonly releases: RequestLimiter
  readonly recovery: RecoveryNotice
}

export class Renewals {
  readonly #context: RenewalsContext
  readonly #dueLeases: RenewableLease[] = []
  /** The leases whose renewal is due or in flight, each with the callers that wait for its outcome. */
  readonly #waitersByPendingLease = new Map<RenewableLease, RenewalWaiter[]>()

  constructor(context: RenewalsContext) {
    this.#context = context
  }

  /** Renews the lease at the end of this turn of the event loop, unless a renewal is already pending. */
  add(lease: RenewableLease): void {
    if (this.#waitersByPendingLease.has(lease)) return
    this.#waitersByPendingLease.set(lease, [])
    const isFlushScheduled = this.#dueLeases.length > 0
    this.#dueLeases.push(lease)
    if (!isFlushScheduled) this.#context.alarms.soon(() => this.flush())
  }

  /** The outcome of the lease's pending renewal, if any. By default, late responses to earlier ones are ignored. */
  pending(lease: RenewableLease, sinceMs = Number.POSITIVE_INFINITY): Promise<RenewalResult> | undefined {
    const waiters = this.#waitersByPendingLease.get(lease)
    return waiters && new Promise((resolve) => waiters.push({ sinceMs, resolve }))
  }

  /** Serves `lease.renew()`. A request that times out is repeated, and the first response to any of them is used. */
  async renewNow(lease: RenewableLease): Promise<RenewalResult | undefined> {
    const { timeline } = this.#context
    const startedAtMs = timeline.now()
    // A renewal that was sent up to one timeout ago may still be in flight. Its response is good enough here.
    const sinceMs = startedAtMs - lease.settings.callTimeoutMs

    for (;;) {
      this.add(lease)
      // A microtask still batches the calls of one `Promise.all`, and runs under the fake timers of a test runner.
      void Promise.resolve().then(() => this.flush())
      const result = await this.pending(lease, sinceMs)
      if (result?.isOverdue !== true || timeline.now() >= startedAtMs + lease.settings.lateMs) return result
    }
  }

  /** Only leases with the same timeout can share a call. */
  flush(): void {
    const byTimeout = new Map<number, Renewal[]>()
    for (const lease of this.#dueLeases.splice(0)) {
      const request = lease.renewalRequest()
      const { callTimeoutMs } = lease.settings
      if (request === undefined) this.#completeRenewal(lease, { is: 'unknown', cause: lease.endError }, 0)
      else getOrInsert(byTimeout, callTimeoutMs, () => []).push({ lease, request })
    }

    for (const [timeoutMs, renewals] of byTimeout)
      while (renewals.length > 0) void this.#sendBatch(renewals.splice(0, BATCH_SIZE), timeoutMs)
  }

  async #sendBatch(batch: readonly Renewal[], timeoutMs: number): Promise<void> {
    const { caller, store, timeline } = this.#context
    const leases = batch.map(({ lease }) => lease)
    const requests = batch.map(({ request }) => request)
    const lateMs = Math.max(...leases.map(({ settings }) => settings.lateMs))
    const sentMs = timeline.now()

    const send = (call: CallOptions) => store.renew(requests, call)
    const onSettled = () => {
      for (const { claim } of leases) claim.pendingRenewals--
    }
    const onLate = (outcomes: RenewOutcome[]) => {
      for (const [i, lease] of leases.entries())
        this.#classifyOutcome(lease, outcomes[i], (result) => this.#applyLateResult(lease, result, sentMs))
    }
    let isOverdue = true
    const onFailure = () => {
      isOverdue = false
    }

    for (const { claim } of leases) claim.pendingRenewals++
    try {
      const options = { key: leases[0]?.key, lateMs, onSettled, onLate, onFailure }
      const outcomes = await caller.run('a renewal', timeoutMs, send, options)
      for (const [i, lease] of leases.entries())
        this.#classifyOutcome(lease, outcomes[i], (result) => this.#completeRenewal(lease, result, sentMs))
    } catch (cause) {
      for (const lease of leases) this.#completeRenewal(lease, { is: 'unknown', cause, isOverdue }, sentMs)
    }
  }

  #classifyOutcome(
    lease: RenewableLease,
    outcome: RenewOutcome | undefined,
    onResult: (result: RenewalResult) => void,
  ): void {
    if (outcome?.is === 'lost' && outcome.reason === 'revoked')
      void this.#isStillStored(lease).then((isStored) => onResult(isStored ? { is: 'stopping' } : outcome))
    else if (outcome?.is === 'renewed' || outcome?.is === 'lost') onResult(outcome)
    else {
      // The store answered the batch, but gave no definite outcome for this lease, and may still apply the renewal.
      // `onSettled` has already lowered `pendingRenewals`, so the count is raised again.
      lease.claim.pendingRenewals++
      // A store can return such a batch although its server is down.
      this.#context.recovery.failed({ isWrite: true })
      onResult({ is: 'unknown', cause: unconfirmedRenewalError(this.#context.store.name, outcome) })
    }
  }

  /**
   * A lease that was revoked with `force` has already lost its key. Without `force`, it keeps the key until it expires.
   * A renewal returns `revoked` in both cases, so this method reads the record to tell them apart.
   */
  async #isStillStored(lease: RenewableLease): Promise<boolean> {
    const { caller, store, releases } = this.#context
    const send = (call: CallOptions) => store.inspect(lease.grant.key, call)
    const options = { limit: releases, lateMs: lateMsIfSlow(caller, lease.settings), awaitsLate: true }
    const record = await caller.run('an inspection', lease.settings.callTimeoutMs, send, options).catch(() => null)
    if (record?.state !== 'held') return false
    const holders = record.holders ?? [record]
    return holders.some(({ claim }) => lease.claims.includes(claim))
  }

  #completeRenewal(lease: RenewableLease, result: RenewalResult, sentMs: number): void {
    for (const { resolve } of this.#waitersByPendingLease.get(lease) ?? []) resolve(result)
    this.#waitersByPendingLease.delete(lease)
    lease.onRenewal(result, sentMs)
  }

  #applyLateResult(lease: RenewableLease, result: RenewalResult, sentMs: number): void {
    if (result.is === 'unknown') return
    for (const { sinceMs, resolve } of this.#waitersByPendingLease.get(lease) ?? [])
      if (sentMs >= sinceMs) resolve(result)
    lease.onRenewal(result, sentMs)
  }
}

/** Renewals and their retries are aligned to ticks of this length, so that they can share calls. */
const batchingTickMs = ({ renewEveryMs }: LeaseSettings) => Math.min(250, renewEveryMs / 20)

/** `sentMs` is when the previous renewal was sent, and `lagMs` is how far it was behind schedule. */
export function nextRenewalAtMs(
  settings: LeaseSettings,
  sentMs: number,
  lagMs: number,
  randomFraction: number,
): number {
  const tickMs = batchingTickMs(settings)
  const jitter = lagMs > JITTER * settings.renewEveryMs ? JITTER_AFTER_STALL : JITTER
  const dueAtMs = sentMs + settings.renewEveryMs * (1 - jitter * randomFraction)
  return Math.max(sentMs, Math.floor(dueAtMs / tickMs) * tickMs)
}

export function renewalRetryAtMs(
  settings: LeaseSettings,
  nowMs: number,
  failuresInARow: number,
  randomFraction: number,
): number {
  const tickMs = Math.min(RETRY_DELAY_MS_MIN, batchingTickMs(settings))
  const maxMs = Math.max(RETRY_DELAY_MS_MIN, settings.callTimeoutMs)
  const delayMs = backoffMs(failuresInARow, { minMs: RETRY_DELAY_MS_MIN, maxMs }, randomFraction)
  return Math.ceil((nowMs + delayMs) / tickMs) * tickMs
}

export function unconfirmedRenewalError(storeName: string, outcome: { cause: unknown } | undefined): StoreError {
  if (outcome?.cause instanceof StoreError) return outcome.cause
  const problem = outcome === undefined ? 'returned no result for' : 'could not confirm'
  return new StoreError(`the ${storeName} store ${problem} a renewal; check the store with \`holdfast doctor\``, {
    outcome: 'unknown',
    cause: outcome?.cause,
  })
}
