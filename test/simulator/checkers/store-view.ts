// The simulation's model of who should hold each key, built by replaying the store's responses from the run's log
// (`facts`). The checkers compare later responses and `lease.held` with it.
import type { Fact, Served } from '../history.js'

/** The lease of one claim. A claim is the unique id of an acquisition. */
export interface TrackedLease {
  readonly key: string
  readonly claim: string
  readonly process: string
  readonly token: number
  /** The acquire that was granted. */
  readonly since: Served
  /** When it expires, on the store's clock. */
  readonly untilMs: number
  /** The latest answer that set the expiry. */
  readonly extended: Served
  readonly revoked: boolean
  /** Whether a duplicated request granted or extended the lease. */
  readonly byCopy: boolean
  /** The request that ended the lease before its expiry, if any. */
  readonly ended: Served | undefined
  /**
   * Whether the store has served a request for the key after the expiry. From then on the lease must stay expired, even
   * if the store's clock is set back.
   */
  readonly expired: boolean
}

/** The highest token of a key, and the fact that issued it: a grant by the store, or a local handover. */
interface IssuedToken {
  readonly token: number
  readonly fact: Served | Extract<Fact, { is: 'succeeds' }>
}

/** How long a store must remember a claim that its client has withdrawn (cancelled). */
export const ENDED_RETENTION_MS = 60_000

export class StoreView {
  readonly #leaseByKey = new Map<string, TrackedLease>()
  /** The local handovers. Each entry maps the new holder's claim to the previous holder's claim. */
  readonly #predecessorByClaim = new Map<string, string>()
  readonly #highestTokenByKey = new Map<string, IssuedToken>()
  /** Withdrawals and forced revocations, keyed by `<key> <claim>`. */
  readonly #withdrawals = new Map<string, Served>()
  readonly #lastEndedByKey = new Map<string, { claim: string; fact: Served }>()

  /** The key's latest lease, which may have ended. */
  latestLease(key: string): TrackedLease | undefined {
    return this.#leaseByKey.get(key)
  }

  /**
   * Like `latestLease`, but allows for a local handover, in which a process passes its lease to its own next waiter,
   * `claim`, and tells the store afterwards. While the store still lists the previous claim, this method returns the
   * lease with `claim` as its holder.
   */
  latestLeaseForClaim(key: string, claim: string): TrackedLease | undefined {
    const lease = this.#leaseByKey.get(key)
    return lease !== undefined && lease.claim === this.#predecessorByClaim.get(claim) ? { ...lease, claim } : lease
  }

  validLeaseAt(key: string, storeMs: number): TrackedLease | undefined {
    const lease = this.#leaseByKey.get(key)
    const isOver = lease === undefined || lease.ended !== undefined || lease.expired || storeMs >= lease.untilMs
    return isOver ? undefined : lease
  }

  highestToken(key: string): IssuedToken | undefined {
    return this.#highestTokenByKey.get(key)
  }

  /**
   * After a claim has ended, the store must refuse the claim for a while. During that time, this returns the request
   * that ended the claim.
   */
  requestThatEndedClaim(key: string, claim: string, storeMs: number): Served | undefined {
    const lastEnded = this.#lastEndedByKey.get(key)
    if (lastEnded?.claim === claim) return lastEnded.fact
    const withdrawal = this.#withdrawals.get(`${key} ${claim}`)
    return withdrawal !== undefined && storeMs < withdrawal.storeMs + ENDED_RETENTION_MS ? withdrawal : undefined
  }

  apply(fact: Fact): void {
    if (fact.is === 'fault' && fact.fault === 'store-amnesia') this.#forgetAll()
    // When the store prunes old records, it may forget which claim last held a free key. It must still remember
    // withdrawn claims.
    if (fact.is === 'fault' && fact.fault === 'prune') this.#lastEndedByKey.clear()
    if (fact.is === 'succeeds') {
      this.#predecessorByClaim.set(fact.claim, fact.before)
      this.#trackToken(fact, fact.token)
    }

    if (fact.is !== 'served') return
    const lease = this.#leaseByKey.get(fact.key)
    if (lease !== undefined && fact.storeMs >= lease.untilMs)
      this.#leaseByKey.set(fact.key, { ...lease, expired: true })

    if (fact.verb === 'acquire') this.#applyAcquire(fact)
    else if (fact.verb === 'renew' && isAnswer(fact, 'renewed')) this.#extendLease(fact)
    else if (fact.verb === 'release' && isAnswer(fact, 'released')) this.#endLease(fact, fact.claim)
    else if (fact.verb === 'withdraw') {
      this.#withdrawals.set(`${fact.key} ${fact.claim}`, fact)
      this.#endLease(fact, fact.claim)
    } else if (fact.verb === 'revoke' && fact.answer !== null) this.#applyRevoke(fact)
  }

  #applyAcquire(fact: Served): void {
    const refusalReason = 'because' in (fact.answer ?? {}) ? (fact.answer as { because: string }).because : ''
    if (fact.replaces !== undefined && refusalReason !== 'ended') this.#endLease(fact, fact.replaces)
    if (!isAnswer(fact, 'granted')) return

    const { token } = fact.answer as { token: number }
    this.#trackToken(fact, token)
    const isRepeatByHolder = this.validLeaseAt(fact.key, fact.storeMs)?.claim === fact.claim
    if (isRepeatByHolder) {
      this.#extendLease(fact)
      return
    }

    const { key, claim, process, copy, storeMs, ttlMs = 0 } = fact
    this.#leaseByKey.set(key, {
      key,
      claim,
      process,
      token,
      since: fact,
      extended: fact,
      untilMs: storeMs + ttlMs,
      revoked: false,
      byCopy: copy,
      ended: undefined,
      expired: false,
    })
  }

  #trackToken(fact: IssuedToken['fact'], token: number): void {
    if (token > (this.#highestTokenByKey.get(fact.key)?.token ?? 0))
      this.#highestTokenByKey.set(fact.key, { token, fact })
  }

  #extendLease(fact: Served): void {
    const lease = this.#leaseByKey.get(fact.key)
    const untilMs = fact.storeMs + (fact.ttlMs ?? 0)
    if (lease?.claim !== fact.claim) return
    // Only a claim's final renewal (`last`) can shorten its lease.
    if (untilMs <= lease.untilMs && fact.last !== true) return

    this.#leaseByKey.set(fact.key, {
      ...lease,
      untilMs,
      extended: fact,
      byCopy: lease.byCopy || fact.copy,
      expired: false,
    })
  }

  #endLease(fact: Served, claim: string): void {
    const lease = this.#leaseByKey.get(fact.key)
    if (lease?.claim !== claim || lease.ended !== undefined) return
    this.#leaseByKey.set(fact.key, { ...lease, ended: fact })
    this.#lastEndedByKey.set(fact.key, { claim, fact })
  }

  #applyRevoke(fact: Served): void {
    const lease = this.validLeaseAt(fact.key, fact.storeMs)
    if (lease === undefined) return
    if (fact.force === true) {
      this.#withdrawals.set(`${fact.key} ${lease.claim}`, fact)
      this.#endLease(fact, lease.claim)
    } else this.#leaseByKey.set(fact.key, { ...lease, revoked: true, extended: fact })
  }

  #forgetAll(): void {
    this.#leaseByKey.clear()
    this.#highestTokenByKey.clear()
    this.#withdrawals.clear()
    this.#lastEndedByKey.clear()
  }
}

export const isAnswer = (fact: Served, is: 'granted' | 'held' | 'renewed' | 'lost' | 'released'): boolean =>
  typeof fact.answer === 'object' && fact.answer !== null && 'is' in fact.answer && fact.answer.is === is

export const isGrant = (fact: Served): boolean => fact.verb === 'acquire' && isAnswer(fact, 'granted')

/** Passes each entry of the history to `check`, with the store's state before that entry. */
export function findInHistory<Result>(
  facts: readonly Fact[],
  check: (fact: Fact, view: StoreView) => Result | undefined,
): Result | undefined {
  const view = new StoreView()
  for (const fact of facts) {
    const result = check(fact, view)
    if (result !== undefined) return result
    view.apply(fact)
  }
  return undefined
}
