// An acquire that misses a majority may still have been granted by some nodes. These grants (votes) would block other
// clients until they expire, so `VoteRollback` gives them back. It does so by ending the acquire's claim (its request
// id) on each node, with a release or a withdrawal. A withdrawal also cancels acquires that arrive later.
import { sleep } from '../../../core/sleep.js'
import type { AcquireRequest } from '../../../protocol/contract.js'
import { type ClaimState, toClaimId } from './claims.js'
import type { Quorum } from './quorum.js'
import type { Vote } from './vote.js'

/** Most confirmations have arrived before the first check. */
const CONFIRMATION_POLL_INTERVAL_MS = 5

export class VoteRollback {
  readonly #quorum: Quorum
  readonly #request: AcquireRequest
  readonly #claimState: ClaimState
  /** Each node's vote on the acquire. acquire.ts updates this array as the nodes answer. */
  readonly #votes: readonly Vote[]
  readonly #hasLaterAttempt: () => boolean

  constructor(
    quorum: Quorum,
    request: AcquireRequest,
    claimState: ClaimState,
    votes: readonly Vote[],
    hasLaterAttempt: () => boolean,
  ) {
    this.#quorum = quorum
    this.#request = request
    this.#claimState = claimState
    this.#votes = votes
    this.#hasLaterAttempt = hasLaterAttempt
  }

  /**
   * Undoes one node's vote, unless the caller has started another attempt with the same claim, which may need it. The
   * node is then only added to `nodesToUndo`. The later attempt keeps the vote if it wins, and undoes it if refused.
   */
  undoVote(nodeIndex: number): void {
    if (this.#hasLaterAttempt()) {
      this.#claimState.nodesToUndo.add(nodeIndex)
      return
    }

    this.#claimState.nodesToUndo.delete(nodeIndex)
    if (this.#holdsLease()) return
    this.#claimState.hasEndedOnSomeNode = true
    this.#endClaimOnNode(nodeIndex)
  }

  undoAllVotes(): boolean {
    if (this.#holdsLease()) return false
    this.#claimState.hasEndedOnSomeNode = true
    // In a handover (`replaces`), the previous claim is ended too, so no node is skipped.
    for (const { index } of this.#quorum.nodes)
      if (this.#request.replaces !== undefined || !this.#hasNothingToUndo(index)) this.#endClaimOnNode(index)
    return true
  }

  /**
   * Waits for `minMs`, and then until the responding nodes have confirmed the end of the claim, or `timeoutMs` has
   * passed. If the caller retried sooner with a new claim, its own old votes could block it.
   */
  async waitForConfirmations(minMs: number, timeoutMs: number): Promise<void> {
    const { clock, withdrawals } = this.#quorum
    const claimId = toClaimId(this.#request.key, this.#request.claim)
    const deadlineMonoMs = clock.monoMs() + timeoutMs
    const hasResponded = (index: number) => this.#votes[index]?.is === 'granted' || this.#votes[index]?.is === 'held'
    const isConfirmationPending = () => [...(withdrawals.pendingNodes(claimId) ?? [])].some(hasResponded)

    if (minMs > 0) await sleep(clock, minMs)
    while (clock.monoMs() < deadlineMonoMs && isConfirmationPending()) await sleep(clock, CONFIRMATION_POLL_INTERVAL_MS)
  }

  #holdsLease(): boolean {
    const { claims, clock } = this.#quorum
    return claims.getIfHeld(toClaimId(this.#request.key, this.#request.claim), clock.monoMs()) !== undefined
  }

  /**
   * Ends the claim on one node, by a release if possible. A node remembers each withdrawn claim, so many withdrawals
   * would bloat the record of a busy key. A release is enough if the node has granted the claim and no further acquire
   * of the claim is on its way to that node.
   */
  #endClaimOnNode(nodeIndex: number): void {
    const { withdrawals } = this.#quorum
    const { key, claim, holder, replaces, ttlMs } = this.#request
    const vote = this.#votes[nodeIndex]

    if (replaces !== undefined) withdrawals.enqueue(key, replaces, [nodeIndex], ttlMs)
    if (vote?.is !== 'granted' || this.#claimState.inFlight.has(nodeIndex))
      withdrawals.enqueue(key, claim, [nodeIndex], ttlMs)
    else withdrawals.enqueueRelease(nodeIndex, { key, claim, holder, token: vote.granted.token }, ttlMs)
  }

  #hasNothingToUndo(nodeIndex: number): boolean {
    const { inFlight, nodesToUndo, queuedOnNodes } = this.#claimState
    return (
      this.#votes[nodeIndex]?.is === 'held' &&
      !inFlight.has(nodeIndex) &&
      !nodesToUndo.has(nodeIndex) &&
      !queuedOnNodes.has(nodeIndex)
    )
  }
}
