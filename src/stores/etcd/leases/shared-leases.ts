// Attaches many keys of this process to one etcd lease (the server's own ttl object), so that one keep-alive renews
// them all. Each key is registered under its holder's claim (the id of its request for the lock).
//
// A keep-alive extends every attached key, even a key whose holder has stopped renewing. Such a key would stay locked
// as long as the other keys are renewed. So as soon as an etcd lease might have such a key, the etcd lease is
// "retired": it gets no more keep-alives and expires. The other keys move to a new etcd lease at their next renewal.
//
// Queue entries share etcd leases in the same way. For a queue entry, each poll of the waiter is a renewal.

import type { Timeline } from '../../../core/timeline.js'
import type { Deadline } from '../driver/deadline.js'
import type { Gateway } from '../driver/gateway.js'
import type { SharedCall } from '../driver/shared-call.js'
import {
  type EtcdLease,
  earliestExpiryAtMs,
  type LeasePool,
  REUSE_AGE_MS_MAX,
  type SharedLeaseUsage,
  spareSeconds,
  toTtlSeconds,
} from './lease-pool.js'

export interface SharedLease extends EtcdLease {
  readonly sharedUsage: SharedLeaseUsage
}

/** Limits how many keys the server must delete in one step when the etcd lease expires. */
const CLAIMS_PER_LEASE_MAX = 1_000

export interface SharingPolicy {
  etcdLeaseSeconds(seconds: number): number
  /** Whether the etcd lease can serve a renewal without a keep-alive. */
  isFresh(etcdLease: EtcdLease, ttlMs: number, nowMs: number): boolean
}

/** A held key must last for its whole ttl, or it could get a second holder. */
export const HELD_KEY_POLICY: SharingPolicy = {
  etcdLeaseSeconds: (seconds) => seconds + spareSeconds(seconds),
  isFresh: (etcdLease, ttlMs, nowMs) => earliestExpiryAtMs(etcdLease) >= nowMs + ttlMs,
}

/**
 * A queue entry lasts two poll intervals. It gets no spare seconds, because a dead waiter delays the others. Instead,
 * one keep-alive serves the polls of the next 100 ms.
 */
export const QUEUE_ENTRY_POLICY: SharingPolicy = {
  etcdLeaseSeconds: (seconds) => seconds,
  isFresh: ({ keepAliveAnsweredAtMs }, _ttlMs, nowMs) => nowMs - keepAliveAnsweredAtMs < 100,
}

export class SharedLeases {
  readonly #gateway: Gateway
  readonly #pool: LeasePool
  readonly #timeline: Timeline
  readonly #policy: SharingPolicy
  /** The etcd lease that new claims join. */
  readonly #currentByTtlSeconds = new Map<number, SharedCall<SharedLease>>()
  readonly #keepAlivesInFlight = new Map<SharedLease, SharedCall<boolean>>()

  constructor(gateway: Gateway, pool: LeasePool, timeline: Timeline, policy: SharingPolicy) {
    this.#gateway = gateway
    this.#pool = pool
    this.#timeline = timeline
    this.#policy = policy
  }

  /** Returns an etcd lease that lasts for at least `ttlMs` from now, and registers the claim with it. */
  async take(ttlMs: number, key: string, claim: string, deadline: Deadline): Promise<SharedLease> {
    const ttlSeconds = toTtlSeconds(ttlMs)
    for (;;) {
      const currentCall = this.#currentByTtlSeconds.get(ttlSeconds)
      const leaseCall =
        currentCall === undefined || currentCall.hasFailed ? this.#startNewLease(ttlSeconds, deadline) : currentCall
      const etcdLease = leaseCall.value ?? (await this.#gateway.joinSharedCall('an etcd lease', leaseCall, deadline))

      const isUsable =
        this.revalidate(etcdLease) &&
        etcdLease.sharedUsage.renewedAtMsByClaim.size < CLAIMS_PER_LEASE_MAX &&
        earliestExpiryAtMs(etcdLease) > this.#timeline.now()
      if (isUsable && (this.#isFresh(etcdLease, ttlMs) || (await this.#keepAlive(etcdLease, deadline)))) {
        this.recordRenewal(etcdLease, key, claim)
        return etcdLease
      }

      // Try again with a new etcd lease, unless a concurrent call has already replaced this one.
      if (this.#currentByTtlSeconds.get(ttlSeconds) === leaseCall) this.#currentByTtlSeconds.delete(ttlSeconds)
    }
  }

  /** Renews a claim on its etcd lease. Returns false if the claim must move to another etcd lease. */
  async extend(
    etcdLease: SharedLease,
    ttlMs: number,
    key: string,
    claim: string,
    deadline: Deadline,
  ): Promise<boolean> {
    this.recordRenewal(etcdLease, key, claim)
    return (
      this.revalidate(etcdLease) && (this.#isFresh(etcdLease, ttlMs) || (await this.#keepAlive(etcdLease, deadline)))
    )
  }

  /** Whether the etcd lease may be kept alive. Retires it if it is too old or has an abandoned claim. */
  revalidate(etcdLease: SharedLease): boolean {
    const { sharedUsage, ttlSeconds, createdAtMs } = etcdLease
    const nowMs = this.#timeline.now()
    const ttlMs = ttlSeconds * 1_000
    const ageLimitMs = Math.max(REUSE_AGE_MS_MAX, 10 * ttlMs)
    if (nowMs - createdAtMs > ageLimitMs) sharedUsage.isRetired = true
    if (sharedUsage.isRetired || !this.#pool.isFromCurrentRaftTerm(etcdLease)) return false

    // If a claim has gone a whole ttl without a renewal, its holder has stopped, or its release may have failed. The
    // key may still be attached, and must be allowed to expire.
    for (const renewedAtMs of sharedUsage.renewedAtMsByClaim.values()) {
      if (nowMs - renewedAtMs > ttlMs) sharedUsage.isRetired = true
    }
    return !sharedUsage.isRetired
  }

  recordRenewal(etcdLease: SharedLease, key: string, claim: string): void {
    etcdLease.sharedUsage.renewedAtMsByClaim.set(`${key}\0${claim}`, this.#timeline.now())
  }

  #isFresh(etcdLease: SharedLease, ttlMs: number): boolean {
    return this.#policy.isFresh(etcdLease, ttlMs, this.#timeline.now())
  }

  /** Concurrent callers share one keep-alive. Returns false if the etcd lease has expired. */
  #keepAlive(etcdLease: SharedLease, deadline: Deadline): Promise<boolean> {
    let keepAliveCall = this.#keepAlivesInFlight.get(etcdLease)
    if (keepAliveCall === undefined || keepAliveCall.hasFailed) {
      const newCall = this.#gateway.startSharedCall(deadline, (sharedDeadline) =>
        this.#pool.keepOneAlive(etcdLease, sharedDeadline).finally(() => {
          if (this.#keepAlivesInFlight.get(etcdLease) === newCall) this.#keepAlivesInFlight.delete(etcdLease)
        }),
      )
      this.#keepAlivesInFlight.set(etcdLease, newCall)
      keepAliveCall = newCall
    }
    return this.#gateway.joinSharedCall('a keep-alive', keepAliveCall, deadline)
  }

  #startNewLease(ttlSeconds: number, deadline: Deadline): SharedCall<SharedLease> {
    const leaseCall = this.#gateway.startSharedCall(deadline, async (sharedDeadline): Promise<SharedLease> => {
      const etcdLease = await this.#pool.create(this.#policy.etcdLeaseSeconds(ttlSeconds), sharedDeadline)
      return { ...etcdLease, sharedUsage: { renewedAtMsByClaim: new Map(), isRetired: false } }
    })
    this.#currentByTtlSeconds.set(ttlSeconds, leaseCall)
    return leaseCall
  }
}

/** The caller must be sure that the key is not attached and never will be. */
export function unregisterClaim({ sharedUsage }: EtcdLease, key: string, claim: string): void {
  sharedUsage?.renewedAtMsByClaim.delete(`${key}\0${claim}`)
}

/**
 * Called after a request with an unknown outcome, such as an acquire that timed out, which may have left a key attached
 * without a holder.
 */
export function retireIfShared({ sharedUsage }: EtcdLease): void {
  if (sharedUsage !== undefined) sharedUsage.isRetired = true
}
