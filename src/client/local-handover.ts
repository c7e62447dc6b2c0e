// A local handover gives a key to the next waiter of this client at once, and informs the store while that waiter is
// already working. It saves a round trip between two holders: about 40 % more acquisitions of a contended Redis key.
//
// A local handover is safe for two reasons. First, the store leaves a gap after each token: if it grants 10, its next
// grant is at least 12. The new lease can therefore use 11 without asking (G2). Second, the new lease keeps the old
// lease's expiry until the store confirms the handover. The store refuses other processes until that expiry (G5).

import { sleep } from '../core/sleep.js'
import type { HandoverRequest, RenewRequest } from '../protocol/contract.js'
import { Claim } from './claim.js'
import type { Context } from './context.js'
import type { Released } from './lease.js'
import { LeaseHandle, type LeaseQueue } from './lease-handle.js'
import type { LeaseSettings } from './options.js'
import type { RenewalResult } from './renewals.js'

/** After a longer hold the saved round trip is negligible, so the handover goes through the store. */
const HELD_MS_MAX = 250
/** The pause before the handover of a detached lease is retried. */
const RETRY_MS = 100

/** Decides, for one local queue, when a key may change hands without waiting for the store. */
export class LocalHandover {
  readonly #context: Context
  readonly #queue: LeaseQueue
  #left = 0

  constructor(context: Context, queue: LeaseQueue) {
    this.#context = context
    this.#queue = queue
  }

  /**
   * Called when the store grants the key. Local handovers bypass the waiters of other processes, so their number is
   * limited. If three local callers are waiting at this moment, at most three local handovers may follow.
   */
  onGrant(waiters: number): void {
    const { store, maxHandovers } = this.#context
    if (store.capabilities.successors === true) this.#left = Math.min(waiters, maxHandovers)
  }

  /** Returns the next waiter's lease, or undefined if that waiter has to ask the store. */
  leaseAfter(previous: LeaseHandle, settings: LeaseSettings, nowMs: number): LeaseHandle | undefined {
    if (this.#left === 0 || !canFollow(previous, settings, nowMs)) return undefined
    this.#left--
    return new HandedOverLease(this.#context, this.#queue, previous, settings, nowMs)
  }
}

function canFollow(previous: LeaseHandle, next: LeaseSettings, nowMs: number): boolean {
  // If the key can have several holders, the store may already have given `previous.token + 1` to one of them.
  if (previous.settings.limit > 1 || next.limit > 1) return false
  // The store learns of the new lease only through a renewal, after the work has started. That does not suit a lease
  // that is never renewed. It is also too late for `minHoldMs` and `meta`, which must apply from the start.
  if (!next.renew || next.minHoldMs > 0 || next.meta !== undefined) return false
  // The new lease inherits the old expiry. If the new lease has a shorter ttl or margin, that expiry could let it last
  // longer than its settings allow. Also, half a ttl must remain, so that a failed renewal can be retried.
  if (next.ttlMs < previous.settings.ttlMs || next.marginMs < previous.settings.marginMs) return false
  if (previous.expiresMs - next.marginMs - nowMs < next.ttlMs / 2) return false
  // The store could apply an unanswered renewal of the old claim after both leases have ended. The key would then stay
  // taken without a holder (G6).
  if (previous.claim.pendingRenewals > 0) return false
  return nowMs - previous.receivedMs <= HELD_MS_MAX && Number.isSafeInteger(previous.token + 1)
}

/**
 * The new lease of a local handover. Its renewal requests also tell the store about the handover. Once the store has
 * confirmed the handover, the lease behaves like any other.
 */
class HandedOverLease extends LeaseHandle {
  readonly #context: Context
  readonly #queue: LeaseQueue
  /** Cleared when the store has confirmed the handover. */
  #unconfirmed: HandoverRequest | undefined
  /** The previous lease. Its `release()` stays pending until the first renewal of the new lease has an outcome. */
  #previous: LeaseHandle | undefined
  #outcome: Released = { is: 'unknown', cause: undefined }

  constructor(context: Context, queue: LeaseQueue, previous: LeaseHandle, settings: LeaseSettings, nowMs: number) {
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
    this.#unconfirmed = { claim: previous.claim.id, token: this.token }
    this.#previous = previous
    context.renewals.add(this)
  }

  override get claims(): string[] {
    return this.#unconfirmed === undefined ? super.claims : [this.#unconfirmed.claim, this.claim.id]
  }

  /** The store has to learn of the handover even if this lease has already been released. */
  override renewalRequest(): RenewRequest | undefined {
    const request = super.renewalRequest()
    if (this.#unconfirmed === undefined || this.lost !== undefined) return request
    const { ttlMs, shares } = this.settings
    return { key: this.grant.key, claim: this.claim.id, ttlMs, shares, succeeds: this.#unconfirmed }
  }

  override onRenewal(outcome: RenewalResult, sentMs: number): void {
    if (outcome.is === 'renewed') this.#unconfirmed = undefined
    this.#outcome = outcome.is === 'lost' || outcome.is === 'unknown' ? outcome : { is: 'released' }
    this.#previous?.finishRelease(this.#outcome)
    this.#previous = undefined
    super.onRenewal(outcome, sentMs)
  }

  /**
   * If the store has not confirmed the handover, the key may be held under the old claim or under the new claim. Both
   * claims are then withdrawn (G6).
   */
  protected override async releaseClaim(): Promise<void> {
    if (this.#unconfirmed !== undefined) await this.#context.renewals.pending(this)
    if (this.#unconfirmed === undefined) return super.releaseClaim(this.#context.timeline.now())
    this.withdraw()
    this.#queue.remove(this)
    this.finishRelease(this.#outcome)
  }

  /**
   * `detach()` returns a grant with the new claim. `adopt` accepts that grant only after the store has learned of the
   * handover. So this method repeats the renewal that reports the handover, and `close()` waits for these retries.
   */
  protected override async finishDetach(): Promise<void> {
    const { alarms, renewals, timeline } = this.#context
    while (this.#unconfirmed !== undefined && !this.#context.closed) {
      renewals.add(this)
      renewals.flush()
      await renewals.pending(this)
      if (this.#outcome.is !== 'unknown' || timeline.now() + RETRY_MS >= this.expiresMs) break
      await sleep(alarms, RETRY_MS)
    }
    super.finishDetach()
  }
}
