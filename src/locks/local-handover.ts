// Passing a key between two callers of the same client normally costs a round trip to the store. A local handover skips
// that wait: the next caller gets its lease immediately, and the lease's first renewal tells the store afterwards. This
// gives about 40 % more acquisitions of a contended Redis key.
//
// Acting before the store knows is safe for two reasons:
// - The store skips a fencing token after each grant. If it grants 10, its next grant is at least 12, so the new lease
//   can use 11 without asking.
// - Until the store confirms the handover, the new lease keeps the previous lease's expiry. The store refuses other
//   processes until that expiry anyway.

import { sleep } from '../core/sleep.js'
import type { HandoverRequest, RenewRequest } from '../protocol/contract.js'
import { Claim } from './claim.js'
import type { LocksContext } from './context.js'
import type { Released } from './lease.js'
import { LeaseHandle, type LeaseQueue } from './lease-handle.js'
import type { LeaseSettings } from './options.js'
import type { RenewalResult } from './renewals.js'

/** A lease held for longer than this is handed over through the store, because one round trip no longer matters. */
const SHORT_HOLD_MS = 250
const DETACH_RETRY_DELAY_MS = 100

export class LocalHandover {
  readonly #context: LocksContext
  readonly #queue: LeaseQueue
  #handoversLeft = 0

  constructor(context: LocksContext, queue: LeaseQueue) {
    this.#context = context
    this.#queue = queue
  }

  /**
   * Called when the store grants the key. Local handovers jump ahead of waiters in other processes. To avoid starving
   * those, a grant allows at most one handover for each local caller that is already waiting.
   */
  onGrant(localWaiters: number): void {
    const { store, maxHandovers } = this.#context
    // `successors` means that the store supports local handovers.
    if (store.capabilities.successors === true) this.#handoversLeft = Math.min(localWaiters, maxHandovers)
  }

  /** Returns the next waiter's lease, or undefined if that waiter has to acquire it from the store. */
  tryHandOver(previous: LeaseHandle, settings: LeaseSettings, nowMs: number): LeaseHandle | undefined {
    if (this.#handoversLeft === 0 || !canHandOverLocally(previous, settings, nowMs)) return undefined
    this.#handoversLeft--
    return new HandedOverLease(this.#context, this.#queue, previous, settings, nowMs)
  }
}

function canHandOverLocally(previous: LeaseHandle, next: LeaseSettings, nowMs: number): boolean {
  // If the key can have several holders, the store may already have given `previous.token + 1` to one of them.
  if (previous.settings.limit > 1 || next.limit > 1) return false

  // The store hears of the new lease only through a renewal, after the work has started. So the lease must be one that
  // is renewed, and cannot use `minHoldMs` or `meta`, which have to apply from the start.
  if (!next.renew || next.minHoldMs > 0 || next.meta !== undefined) return false

  // With a shorter ttl or safety margin, the inherited expiry could let the new lease outlast its own settings.
  if (next.ttlMs < previous.settings.ttlMs || next.marginMs < previous.settings.marginMs) return false

  // Half a ttl must remain, to leave time for retries if the first renewal fails.
  const inheritedMs = previous.expiresMs - next.marginMs - nowMs
  if (inheritedMs < next.ttlMs / 2) return false

  // A renewal still in flight could reach the store after both leases have ended, and keep the key locked.
  if (previous.claim.pendingRenewals > 0) return false

  return nowMs - previous.receivedMs <= SHORT_HOLD_MS && Number.isSafeInteger(previous.token + 1)
}

/**
 * A lease obtained by a local handover. The store still has the key under the previous lease's id (its claim), so each
 * renewal asks the store to switch to the new claim. Once the store confirms, this behaves like any other lease.
 */
class HandedOverLease extends LeaseHandle {
  readonly #context: LocksContext
  readonly #queue: LeaseQueue
  #unconfirmedHandover: HandoverRequest | undefined
  /** The previous lease, whose `release()` stays pending until this lease's first renewal succeeds or fails. */
  #previousLease: LeaseHandle | undefined
  /** The latest renewal's result, in the form that `release()` returns. The renewal also ends the previous claim. */
  #releaseResult: Released = { is: 'unknown', cause: undefined }

  constructor(context: LocksContext, queue: LeaseQueue, previous: LeaseHandle, settings: LeaseSettings, nowMs: number) {
    super(context, queue, previous.key, settings, {
      is: 'granted',
      claim: new Claim(context.newClaim() + context.taskKinds.markOf(previous.key)),
      holder: context.holder,
      token: previous.token + 1,
      sentMs: nowMs,
      receivedMs: nowMs,
      ttlMs: previous.expiresMs - nowMs,
    })
    this.#context = context
    this.#queue = queue
    this.#unconfirmedHandover = { claim: previous.claim.id, token: this.token }
    this.#previousLease = previous

    // Renew right away, to report the handover.
    context.renewals.add(this)
  }

  override get claims(): string[] {
    return this.#unconfirmedHandover === undefined ? super.claims : [this.#unconfirmedHandover.claim, this.claim.id]
  }

  /** The store must learn of the handover, so an unconfirmed lease is renewed even after its release. */
  override renewalRequest(): RenewRequest | undefined {
    const ordinaryRequest = super.renewalRequest()
    if (this.#unconfirmedHandover === undefined || this.lost !== undefined) return ordinaryRequest
    const { ttlMs, shares } = this.settings
    return { key: this.grant.key, claim: this.claim.id, ttlMs, shares, succeeds: this.#unconfirmedHandover }
  }

  override onRenewal(renewal: RenewalResult, sentMs: number): void {
    if (renewal.is === 'renewed') this.#unconfirmedHandover = undefined
    this.#releaseResult = renewal.is === 'lost' || renewal.is === 'unknown' ? renewal : { is: 'released' }
    this.#previousLease?.finishRelease(this.#releaseResult)
    this.#previousLease = undefined
    super.onRenewal(renewal, sentMs)
  }

  protected override async releaseClaim(): Promise<void> {
    // The pending renewal may yet confirm the handover, which allows an ordinary release.
    if (this.#unconfirmedHandover !== undefined) await this.#context.renewals.pending(this)
    if (this.#unconfirmedHandover === undefined) return super.releaseClaim(this.#context.timeline.now())

    // Still unconfirmed: the store may have the key under either claim, so withdraw (cancel) both.
    this.withdraw()
    this.#queue.remove(this)
    this.finishRelease(this.#releaseResult)
  }

  /**
   * `detach()` gives the lease away, for someone else to `adopt()`. Adopting works only once the store knows the new
   * claim, so keep reporting the handover until the store responds or the lease expires. `close()` waits for this.
   */
  protected override async finishDetach(): Promise<void> {
    const { alarms, renewals, timeline } = this.#context
    while (this.#unconfirmedHandover !== undefined && !this.#context.closed) {
      renewals.add(this)
      renewals.flush()
      await renewals.pending(this)
      const hasStoreResponded = this.#releaseResult.is !== 'unknown'
      if (hasStoreResponded || timeline.now() + DETACH_RETRY_DELAY_MS >= this.expiresMs) break
      await sleep(alarms, DETACH_RETRY_DELAY_MS)
    }
    super.finishDetach()
  }
}
