// A claim identifies one acquisition at the store. The store can apply an unanswered request even after the caller has
// given up. The key would then be taken although no process uses it: an orphaned lease (G6). So the client counts each
// claim's unanswered requests, to know whether the claim has to be withdrawn.

export class Claim {
  readonly id: string
  pendingAcquires = 0
  pendingRenewals = 0
  /** The store has granted or queued this claim. */
  isStored = false

  constructor(id: string) {
    this.id = id
  }
}

/** The result of a successful acquire, from which a lease is made. */
export interface Acquired {
  readonly is: 'granted'
  readonly claim: Claim
  readonly holder: string
  readonly token: number
  /** When the request was sent. The store's ttl cannot have started earlier, so the deadline counts from here (G5). */
  readonly sentMs: number
  /** When the answer arrived. The grant cannot have been made later, so `minHoldMs` counts from here. */
  readonly receivedMs: number
  /** The smaller of the requested and the granted ttl. */
  readonly ttlMs: number
}
