// Attaches many keys of this process to one etcd lease (the server's own ttl object), so that one keep-alive renews
// them all.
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
const CLAIMS_MAX = 1_000

/** The timing of one kind of shared etcd lease. */
export interface SharingPolicy {
  /** The length of a new etcd lease for a ttl of `seconds`. */
  etcdLeaseSeconds(seconds: number): number
  /** Whether the etcd lease can serve a renewal without a keep-alive. */
  isFresh(etcdLease: EtcdLease, ttlMs: number, nowMs: number): boolean
}

/** A held key must last for its whole ttl (G1). */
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
  isFresh: ({ keepAliveAnsweredAtMs: answeredMs }, _ttlMs, nowMs) => nowMs - answeredMs < 100,
}

export class SharedLeases {
  readonly #gateway: Gateway
  readonly #pool: LeasePool
  readonly #timeline: Timeline
  readonly #sharing: SharingPolicy
  /** The etcd lease for new claims, by ttl in seconds. */
  readonly #current = new Map<number, SharedCall<SharedLease>>()
  readonly #keeping = new Map<SharedLease, SharedCall<boolean>>()

  constructor(gateway: Gateway, pool: LeasePool, timeline: Timeline, sharing: SharingPolicy) {
    this.#gateway = gateway
    this.#pool = pool
    this.#timeline = timeline
    this.#sharing = sharing
  }

  /** Returns an etcd lease that lasts for at least `ttlMs` from now, and registers the claim with it. */
  async take(ttlMs: number, key: string, claim: string, deadline: Deadline): Promise<SharedLease> {
    const seconds = toTtlSeconds(ttlMs)
    for (;;) {
      const known = this.#current.get(seconds)
      const made = known === undefined || known.hasFailed ? this.#make(seconds, deadline) : known
      const etcdLease = made.value ?? (await this.#gateway.joinSharedCall('an etcd lease', made, deadline))
      const isUsable =
        this.revalidate(etcdLease) &&
        etcdLease.sharedUsage.renewedAtMsByClaim.size < CLAIMS_MAX &&
        earliestExpiryAtMs(etcdLease) > this.#timeline.now()
      if (isUsable && (this.#isFresh(etcdLease, ttlMs) || (await this.#keep(etcdLease, deadline)))) {
        this.recordRenewal(etcdLease, key, claim)
        return etcdLease
      }
      if (this.#current.get(seconds) === made) this.#current.delete(seconds)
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
    return this.revalidate(etcdLease) && (this.#isFresh(etcdLease, ttlMs) || (await this.#keep(etcdLease, deadline)))
  }

  /** Whether the etcd lease may be kept alive. Retires it if it is too old or has an abandoned claim. */
  revalidate(etcdLease: SharedLease): boolean {
    const { sharedUsage: usage, ttlSeconds: seconds, createdAtMs: madeMs } = etcdLease
    const nowMs = this.#timeline.now()
    if (nowMs - madeMs > Math.max(REUSE_AGE_MS_MAX, 10_000 * seconds)) usage.isRetired = true
    if (usage.isRetired || !this.#pool.isFromCurrentRaftTerm(etcdLease)) return false
    // If a claim has gone a whole ttl without a renewal, its holder has stopped, or its release may have failed. The
    // key may still be attached, and must be allowed to expire.
    for (const renewedMs of usage.renewedAtMsByClaim.values()) {
      if (nowMs - renewedMs > seconds * 1_000) usage.isRetired = true
    }
    return !usage.isRetired
  }

  /** Notes that the claim still uses the etcd lease. */
  recordRenewal(etcdLease: SharedLease, key: string, claim: string): void {
    etcdLease.sharedUsage.renewedAtMsByClaim.set(`${key}\0${claim}`, this.#timeline.now())
  }

  #isFresh(etcdLease: SharedLease, ttlMs: number): boolean {
    return this.#sharing.isFresh(etcdLease, ttlMs, this.#timeline.now())
  }

  /** Concurrent callers share one keep-alive. */
  #keep(etcdLease: SharedLease, deadline: Deadline): Promise<boolean> {
    let keeping = this.#keeping.get(etcdLease)
    if (keeping === undefined || keeping.hasFailed) {
      const begun = this.#gateway.startSharedCall(deadline, (all) =>
        this.#pool.keepOneAlive(etcdLease, all).finally(() => {
          if (this.#keeping.get(etcdLease) === begun) this.#keeping.delete(etcdLease)
        }),
      )
      this.#keeping.set(etcdLease, begun)
      keeping = begun
    }
    return this.#gateway.joinSharedCall('a keep-alive', keeping, deadline)
  }

  #make(seconds: number, deadline: Deadline): SharedCall<SharedLease> {
    const made = this.#gateway.startSharedCall(deadline, async (all): Promise<SharedLease> => {
      const etcdLease = await this.#pool.create(this.#sharing.etcdLeaseSeconds(seconds), all)
      return { ...etcdLease, sharedUsage: { renewedAtMsByClaim: new Map(), isRetired: false } }
    })
    this.#current.set(seconds, made)
    return made
  }
}

/** Unregisters a claim from the etcd lease. The caller must be sure that the key is not attached and never will be. */
export function unregisterClaim({ sharedUsage: usage }: EtcdLease, key: string, claim: string): void {
  usage?.renewedAtMsByClaim.delete(`${key}\0${claim}`)
}

/**
 * Marks a shared etcd lease so that it gets no more keep-alives and no new keys. Called after a request with an unknown
 * outcome, such as an acquire that timed out. That request may have left a key attached without a holder. Further
 * keep-alives would keep that key locked.
 */
export function retireIfShared({ sharedUsage: usage }: EtcdLease): void {
  if (usage !== undefined) usage.isRetired = true
}
