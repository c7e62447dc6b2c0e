// Tracks the holder of each key, using only the store's answers. The checkers compare later answers and `lease.held`
// with this view.
import type { Fact, Served } from '../history.js'

/** The lease of one claim. */
export interface TrackedLease {
  readonly key: string
  readonly claim: string
  readonly process: string
  readonly token: number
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
   * if the store's clock is set back (G4).
   */
  readonly expired: boolean
}

/** The highest token of a key, and the fact that issued it: a grant by the store, or a local handover. */
interface Biggest {
  readonly token: number
  readonly fact: Served | Extract<Fact, { is: 'succeeds' }>
}

/** How long a store must remember a withdrawn claim, in ms. */
export const ENDED_RETENTION_MS = 60_000

export class StoreView {
  readonly #holds = new Map<string, TrackedLease>()
  /** The local handovers. Each entry maps the new holder's claim to the previous holder's claim. */
  readonly #before = new Map<string, string>()
  readonly #biggest = new Map<string, Biggest>()
  readonly #withdrawn = new Map<string, Served>()
  readonly #lastEnded = new Map<string, { claim: string; fact: Served }>()

  /** The key's latest lease, which may have ended. */
  latestLease(key: string): TrackedLease | undefined {
    return this.#holds.get(key)
  }

  /**
   * Like `hold`, but allows for a local handover to `claim`. A process hands a lease over first, and tells the store
   * afterwards. Until then, the store still lists the previous claim. During that time, this method returns the lease
   * with `claim` as its holder.
   */
  latestLeaseForClaim(key: string, claim: string): TrackedLease | undefined {
    const hold = this.#holds.get(key)
    return hold !== undefined && hold.claim === this.#before.get(claim) ? { ...hold, claim } : hold
  }

  /** The lease that is valid at this time of the store's clock. */
  validLeaseAt(key: string, storeMs: number): TrackedLease | undefined {
    const hold = this.#holds.get(key)
    const isOver = hold === undefined || hold.ended !== undefined || hold.expired || storeMs >= hold.untilMs
    return isOver ? undefined : hold
  }

  /** The highest token that was granted. */
  highestToken(key: string): Biggest | undefined {
    return this.#biggest.get(key)
  }

  /**
   * After a claim has ended, the store must refuse the claim for a while. During that time, this returns the request
   * that ended the claim.
   */
  requestThatEndedClaim(key: string, claim: string, storeMs: number): Served | undefined {
    const last = this.#lastEnded.get(key)
    if (last?.claim === claim) return last.fact
    const withdrawn = this.#withdrawn.get(`${key} ${claim}`)
    return withdrawn !== undefined && storeMs < withdrawn.storeMs + ENDED_RETENTION_MS ? withdrawn : undefined
  }

  apply(fact: Fact): void {
    if (fact.is === 'fault' && fact.fault === 'store-amnesia') this.#forgetAll()
    // When the store prunes old records, it may forget which claim last held a free key. It must still remember
    // withdrawn claims.
    if (fact.is === 'fault' && fact.fault === 'prune') this.#lastEnded.clear()
    if (fact.is === 'succeeds') {
      this.#before.set(fact.claim, fact.before)
      this.#given(fact, fact.token)
    }
    if (fact.is !== 'served') return
    const before = this.#holds.get(fact.key)
    if (before !== undefined && fact.storeMs >= before.untilMs) this.#holds.set(fact.key, { ...before, expired: true })
    if (fact.verb === 'acquire') this.#acquired(fact)
    else if (fact.verb === 'renew' && isAnswer(fact, 'renewed')) this.#extend(fact)
    else if (fact.verb === 'release' && isAnswer(fact, 'released')) this.#end(fact, fact.claim)
    else if (fact.verb === 'withdraw') {
      this.#withdrawn.set(`${fact.key} ${fact.claim}`, fact)
      this.#end(fact, fact.claim)
    } else if (fact.verb === 'revoke' && fact.answer !== null) this.#revoked(fact)
  }

  #acquired(fact: Served): void {
    const because = 'because' in (fact.answer ?? {}) ? (fact.answer as { because: string }).because : ''
    if (fact.replaces !== undefined && because !== 'ended') this.#end(fact, fact.replaces)
    if (!isAnswer(fact, 'granted')) return
    const { token } = fact.answer as { token: number }
    this.#given(fact, token)
    if (this.validLeaseAt(fact.key, fact.storeMs)?.claim === fact.claim) {
      this.#extend(fact)
      return
    }
    const { key, claim, process, copy, storeMs, ttlMs = 0 } = fact
    this.#holds.set(key, {
      ...{ key, claim, process, token, since: fact, extended: fact },
      ...{ untilMs: storeMs + ttlMs, revoked: false, byCopy: copy, ended: undefined, expired: false },
    })
  }

  #given(fact: Biggest['fact'], token: number): void {
    if (token > (this.#biggest.get(fact.key)?.token ?? 0)) this.#biggest.set(fact.key, { token, fact })
  }

  #extend(fact: Served): void {
    const hold = this.#holds.get(fact.key)
    const untilMs = fact.storeMs + (fact.ttlMs ?? 0)
    if (hold?.claim !== fact.claim || (untilMs <= hold.untilMs && fact.last !== true)) return
    this.#holds.set(fact.key, { ...hold, untilMs, extended: fact, byCopy: hold.byCopy || fact.copy, expired: false })
  }

  #end(fact: Served, claim: string): void {
    const hold = this.#holds.get(fact.key)
    if (hold?.claim !== claim || hold.ended !== undefined) return
    this.#holds.set(fact.key, { ...hold, ended: fact })
    this.#lastEnded.set(fact.key, { claim, fact })
  }

  #revoked(fact: Served): void {
    const hold = this.validLeaseAt(fact.key, fact.storeMs)
    if (hold === undefined) return
    if (fact.force === true) {
      this.#withdrawn.set(`${fact.key} ${hold.claim}`, fact)
      this.#end(fact, hold.claim)
    } else this.#holds.set(fact.key, { ...hold, revoked: true, extended: fact })
  }

  #forgetAll(): void {
    this.#holds.clear()
    this.#biggest.clear()
    this.#withdrawn.clear()
    this.#lastEnded.clear()
  }
}

/** Whether the store's answer is of this kind. */
export const isAnswer = (fact: Served, is: 'granted' | 'held' | 'renewed' | 'lost' | 'released'): boolean =>
  typeof fact.answer === 'object' && fact.answer !== null && 'is' in fact.answer && fact.answer.is === is

export const isGrant = (fact: Served): boolean => fact.verb === 'acquire' && isAnswer(fact, 'granted')

/**
 * Passes each entry of the history to `judge`, with the store's state before that entry. Returns the first result that
 * is not undefined.
 */
export function findInHistory<Found>(
  facts: readonly Fact[],
  judge: (fact: Fact, view: StoreView) => Found | undefined,
): Found | undefined {
  const view = new StoreView()
  for (const fact of facts) {
    const found = judge(fact, view)
    if (found !== undefined) return found
    view.apply(fact)
  }
  return undefined
}
