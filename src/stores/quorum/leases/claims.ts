// The state of this process's claims. A claim's token is kept so that a repeated acquire returns the same token (G3),
// and so that the lease can be copied to a node that lacks it. Unanswered acquires are counted so that a release can
// wait for them. An acquire that reached a node after the release would leave an orphaned lease there (G6).

import { BoundedMap } from '../../../core/bounded-map.js'
import type { AcquireRequest, Json } from '../../../protocol/contract.js'
import { hasUnknownOutcome, type NodeReply } from '../driver/node.js'

/** One claim, as this process knows it. */
export interface ClaimState {
  holder: string
  meta: Json | undefined
  /** The proposed token. */
  proposedToken: number
  /** The token, once a majority has granted it. */
  token: number | undefined
  /**
   * Whether the claim named in `replaces` had already expired, by this process's clock, when this claim was requested.
   */
  replacedExpired: boolean
  /** The claim was ended on at least one node. That node refuses the claim for good, so a new claim is needed. */
  hasEndedOnSomeNode: boolean
  /**
   * A time on the monotonic clock. Once the lease is granted, this is the earliest time at which the lease can expire.
   * Until then, it is the time at which this state may be discarded.
   */
  expiresAtMs: number
  readonly inFlight: InFlightAcquires
  /**
   * An attempt that fails normally gives its votes back. But the caller may already have started another attempt with
   * the same claim, which may need those votes. The failed attempt then only lists the nodes here, and the later
   * attempt decides whether to keep the votes.
   */
  readonly nodesToUndo: Set<number>
  /** Nodes whose queue the claim has joined after a split vote. A grant or a withdrawal removes the entry. */
  readonly queuedOnNodes: Set<number>
}

/** Counts the acquires of one claim that may still reach each node. */
export class InFlightAcquires {
  readonly #counts: number[]
  readonly #waiting: (() => void)[][]

  constructor(nodes: number) {
    this.#counts = Array.from({ length: nodes }, () => 0)
    this.#waiting = Array.from({ length: nodes }, () => [])
  }

  recordSent(index: number): void {
    this.#counts[index] = (this.#counts[index] ?? 0) + 1
  }

  /** Records the node's reply to one acquire. After an unknown outcome, the acquire may still be on its way. */
  recordReply(index: number, reply: NodeReply<unknown>): void {
    if (reply.is === 'failed' && hasUnknownOutcome(reply.error)) return
    this.#counts[index] = (this.#counts[index] ?? 1) - 1
    if (this.has(index)) return
    for (const resolve of this.#waiting[index]?.splice(0) ?? []) resolve()
  }

  has(index: number): boolean {
    return (this.#counts[index] ?? 0) > 0
  }

  get isEmpty(): boolean {
    return this.#counts.every((count) => count === 0)
  }

  /** Resolves when the node has answered its acquires in flight. Call it only if `has(index)` is true. */
  waitForReplies(index: number): Promise<void> {
    return new Promise((resolve) => this.#waiting[index]?.push(resolve))
  }
}

/** A unique id for a key and a claim. */
export const toClaimId = (key: string, claim: string): string => `${key.length}:${key}${claim}`

const PRUNE_FROM = 1_000

export class ClaimRegistry {
  readonly #nodes: number
  readonly #claims = new Map<string, ClaimState>()
  #pruneAt = PRUNE_FROM

  constructor(nodes: number) {
    this.#nodes = nodes
  }

  /** Returns the state of the claim, and creates it if necessary. */
  getOrCreate(id: string, request: Pick<AcquireRequest, 'holder' | 'meta' | 'ttlMs'>, nowMs: number): ClaimState {
    const known = this.#claims.get(id)
    if (known !== undefined && !isExpired(known, nowMs)) {
      known.expiresAtMs = Math.max(known.expiresAtMs, known.token === undefined ? nowMs + request.ttlMs : 0)
      return known
    }
    if (this.#claims.size >= this.#pruneAt) this.#prune(nowMs)
    const inFlight = known?.inFlight ?? new InFlightAcquires(this.#nodes)
    const { holder, meta, ttlMs } = request
    const state: ClaimState = {
      holder,
      meta,
      proposedToken: 0,
      token: undefined,
      replacedExpired: false,
      hasEndedOnSomeNode: false,
      expiresAtMs: nowMs + ttlMs,
      inFlight,
      nodesToUndo: new Set(),
      queuedOnNodes: new Set(),
    }
    this.#claims.set(id, state)
    return state
  }

  get(id: string): ClaimState | undefined {
    return this.#claims.get(id)
  }

  /** Creates the state of a claim that another process acquired. Returns undefined if the claim is known. */
  adopt(id: string, ttlMs: number, nowMs: number): ClaimState | undefined {
    const known = this.#claims.get(id)
    if (known !== undefined && !isExpired(known, nowMs)) return undefined
    return this.getOrCreate(id, { holder: '', ttlMs }, nowMs)
  }

  /** The claim's state if a majority holds it now, as far as this process knows. */
  getIfHeld(id: string, nowMs: number): ClaimState | undefined {
    const state = this.#claims.get(id)
    return state?.token === undefined || isExpired(state, nowMs) ? undefined : state
  }

  forget(id: string): void {
    this.#claims.delete(id)
  }

  /** Removes expired claims that were never released, such as those of lost leases. */
  #prune(nowMs: number): void {
    for (const [id, state] of this.#claims) if (isExpired(state, nowMs)) this.#claims.delete(id)
    this.#pruneAt = Math.max(PRUNE_FROM, 2 * this.#claims.size)
  }
}

const isExpired = (state: ClaimState, nowMs: number) => state.expiresAtMs <= nowMs

const KEYS_MAX = 1_000
/**
 * The last three digits of a proposed token are random, so that two claims made in the same millisecond rarely propose
 * the same token.
 */
const MICROS_PER_MS = 1_000

/**
 * Proposes tokens. A proposal is the wall clock in µs, raised if necessary to exceed the key's last known token. A
 * wrong clock cannot cause two holders at once, because a proposal has no effect on whether a node is free.
 */
export class TokenProposer {
  readonly #last = new BoundedMap<number>(KEYS_MAX)

  propose(key: string, wallMs: number, unit: number): number {
    const ballot = Math.floor(wallMs) * MICROS_PER_MS + Math.floor(unit * MICROS_PER_MS)
    return Math.min(Math.max(ballot, this.highestSeen(key) + 1), Number.MAX_SAFE_INTEGER)
  }

  /** Records a token from a node's answer. */
  observe(key: string, token: number): void {
    const last = this.highestSeen(key)
    if (last !== token) this.#last.set(key, Math.max(last, token))
  }

  highestSeen(key: string): number {
    return this.#last.get(key) ?? 0
  }
}
