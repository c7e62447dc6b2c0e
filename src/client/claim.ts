// A claim identifies one acquisition at the store. The client counts the claim's unanswered requests, because the store
// can still apply them later. That would leave an orphaned lease: a key that is taken although no process uses it (G6).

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
