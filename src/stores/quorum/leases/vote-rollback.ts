// Takes back the votes of an acquire that was not granted, so that other claims can use those nodes.
import { sleep } from '../../../core/sleep.js'
import type { AcquireRequest } from '../../../protocol/contract.js'
import { type ClaimState, toClaimId } from './claims.js'
import type { Quorum } from './quorum.js'
import type { Vote } from './vote.js'

/** How often `confirmed` checks for confirmations. Most have arrived before its first check. */
const CHECK_EVERY_MS = 5

export class VoteRollback {
  readonly #quorum: Quorum
  readonly #request: AcquireRequest
  readonly #state: ClaimState
  /** Each node's vote on the acquire. acquire.ts updates this array as the nodes answer. */
  readonly #votes: readonly Vote[]
  readonly #hasLaterAttempt: () => boolean

  constructor(
    quorum: Quorum,
    request: AcquireRequest,
    state: ClaimState,
    votes: readonly Vote[],
    hasLaterAttempt: () => boolean,
  ) {
    this.#quorum = quorum
    this.#request = request
    this.#state = state
    this.#votes = votes
    this.#hasLaterAttempt = hasLaterAttempt
  }

  /**
   * Undoes one node's vote. But the caller may already have started another attempt to acquire with the same claim, and
   * that attempt may need the vote. In that case, this method only adds the node to `stray`, the set of nodes whose
   * votes may still have to be undone. The later attempt keeps those votes if it wins the lease, and undoes them if it
   * is refused.
   */
  undoVote(index: number): void {
    if (this.#hasLaterAttempt()) {
      this.#state.nodesToUndo.add(index)
      return
    }
    this.#state.nodesToUndo.delete(index)
    if (this.#isHeld()) return
    this.#state.hasEndedOnSomeNode = true
    this.#endOn(index)
  }

  /**
   * Ends the claim on every node that has not refused it. If this same claim already holds the lease through another
   * attempt, this method does nothing and returns false.
   */
  undoAllVotes(): boolean {
    if (this.#isHeld()) return false
    this.#state.hasEndedOnSomeNode = true
    for (const { index } of this.#quorum.nodes)
      if (this.#request.replaces !== undefined || !this.#hasRefused(index)) this.#endOn(index)
    return true
  }

  /**
   * Resolves after `minMs`, once the responding nodes have confirmed the end of the claim, or `timeoutMs` has passed. An
   * earlier request of the caller's next claim could be refused because of this claim's votes.
   */
  async waitForConfirmations(minMs: number, timeoutMs: number): Promise<void> {
    const { clock, withdrawals } = this.#quorum
    const id = toClaimId(this.#request.key, this.#request.claim)
    const untilMs = clock.monoMs() + timeoutMs
    const hasVoted = (index: number) => this.#votes[index]?.is === 'granted' || this.#votes[index]?.is === 'held'
    if (minMs > 0) await sleep(clock, minMs)
    while (clock.monoMs() < untilMs && [...(withdrawals.pendingNodes(id) ?? [])].some(hasVoted))
      await sleep(clock, CHECK_EVERY_MS)
  }

  #isHeld(): boolean {
    const { claims, clock } = this.#quorum
    return claims.getIfHeld(toClaimId(this.#request.key, this.#request.claim), clock.monoMs()) !== undefined
  }

  /**
   * Ends the claim on one node, by a release if possible. A node remembers each withdrawn claim, so many withdrawals
   * would bloat the record of a busy key. A release is enough if the node has granted the claim and no further acquire
   * of the claim is on its way to that node.
   */
  #endOn(index: number): void {
    const { withdrawals } = this.#quorum
    const { key, claim, holder, replaces, ttlMs } = this.#request
    const vote = this.#votes[index]
    if (replaces !== undefined) withdrawals.enqueue(key, replaces, [index], ttlMs)
    if (vote?.is !== 'granted' || this.#state.inFlight.has(index)) withdrawals.enqueue(key, claim, [index], ttlMs)
    else withdrawals.enqueueRelease(index, { key, claim, holder, token: vote.granted.token }, ttlMs)
  }

  /** Whether the node has refused the claim, so that there is nothing to end. */
  #hasRefused(index: number): boolean {
    const { inFlight, nodesToUndo: stray, queuedOnNodes: queued } = this.#state
    return this.#votes[index]?.is === 'held' && !inFlight.has(index) && !stray.has(index) && !queued.has(index)
  }
}
