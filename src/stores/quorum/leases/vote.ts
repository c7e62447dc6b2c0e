// Decides on the votes of the nodes. The functions are pure, so that the model checker runs the same code as the store.
// A majority is counted among all configured nodes, including those that do not answer.

import { type HoldfastError, StoreError } from '../../../core/errors.js'
import type { Granted, Refused, RenewOutcome, StoreLostReason } from '../../../protocol/contract.js'

/** More than half, for even numbers too: 1 of 1, 2 of 2, 2 of 3, 3 of 4, 3 of 5. */
export const majorityOf = (nodes: number): number => Math.floor(nodes / 2) + 1

/** The answer of a node to an acquire. */
export type Vote =
  | { readonly is: 'pending' }
  | { readonly is: 'granted'; readonly granted: Granted }
  | { readonly is: 'held'; readonly held: Refused }
  /**
   * `applied` says whether the node has granted the request. It is `yes` if a recently restarted node has granted it.
   * Such a grant does not count as a vote, so it is treated as a failure.
   */
  | { readonly is: 'failed'; readonly error: HoldfastError; readonly applied: 'no' | 'maybe' | 'yes' }

/** The result of the votes so far. */
export type AcquireDecision =
  /** The result depends on votes that are pending. */
  | { readonly is: 'open' }
  /** A majority has granted one and the same token. */
  | { readonly is: 'granted'; readonly token: number }
  /** A majority has granted, but different tokens: the greatest token must be written back first. */
  | { readonly is: 'raise'; readonly token: number }
  /** A majority is out of reach. `refused` is true if the refusals alone rule it out. */
  | { readonly is: 'impossible'; readonly refused: boolean }

/** Judges an acquire. */
export function decideAcquire(votes: readonly Vote[], majority: number): AcquireDecision {
  const pending = countVotes(votes, 'pending')
  if (pending + countVotes(votes, 'granted') < majority) {
    const [refusals, enough] = [countVotes(votes, 'held'), votes.length - majority + 1]
    // The claim cannot win. It remains to decide whether the caller gets a refusal or an error (G13). A node that is
    // down often fails before the healthy nodes answer. So if the pending nodes can still show that the key is held,
    // the decision waits for them. Refusals in favour of different claims do not show that: a pending vote may be this
    // claim's, and the rivals may be withdrawing in its favour.
    const mustWait = pending > 0 && refusals + pending >= enough && !isHeldByAnother(votes, majority)
    return mustWait ? OPEN : { is: 'impossible', refused: refusals >= enough }
  }
  if (countVotes(votes, 'granted') < majority) return OPEN
  let greatest = 0
  for (const vote of votes) {
    if (vote.is !== 'granted') continue
    const { token } = vote.granted
    if (votes.filter((other) => other.is === 'granted' && other.granted.token === token).length >= majority)
      return { is: 'granted', token }
    greatest = Math.max(greatest, token)
  }
  return { is: 'raise', token: greatest }
}

const OPEN: AcquireDecision = { is: 'open' }

/** Why a majority is out of a claim's reach. */
export type DefeatReason =
  /** The claim is refused: it has no vote, or another claim has a majority. */
  | 'taken'
  /** The claim is refused, because its own lease was revoked. Its votes stay until that lease expires. */
  | 'revoked'
  /** The claim has some votes, but the others belong to rivals, or to nodes on which the claim has ended. */
  | 'split'
  /** Nodes have failed, and they may have given the claim a majority. */
  | 'unknown'
  /** Nodes have failed, and the claim certainly does not hold the key. */
  | 'failed'

/** Explains the decision `impossible`, whose field `refused` is the last argument. */
export function classifyDefeat(votes: readonly Vote[], majority: number, refused: boolean): DefeatReason {
  const granted = countVotes(votes, 'granted')
  if (refused) {
    if (granted === 0) return 'taken'
    if (countRefusals(votes, 'revoked') > 0) return 'revoked'
    return isHeldByAnother(votes, majority) ? 'taken' : 'split'
  }
  const ended = countRefusals(votes, 'ended')
  if (ended > 0 && granted + ended >= majority) return 'split'
  const isInvalidRequest = collectErrors(votes).some((error) => !(error instanceof StoreError))
  const maybeGranted = votes.filter((vote) => vote.is === 'failed' && vote.applied === 'maybe').length
  return granted + maybeGranted >= majority && !isInvalidRequest ? 'unknown' : 'failed'
}

/** The errors of the nodes that have failed. */
export const collectErrors = (votes: readonly Vote[]): HoldfastError[] =>
  votes.flatMap((vote) => (vote.is === 'failed' ? [vote.error] : []))

/** The indexes of the nodes that have granted a smaller token. */
export const nodesWithLowerToken = (votes: readonly Vote[], token: number): number[] =>
  votes.flatMap((vote, index) => (vote.is === 'granted' && vote.granted.token < token ? [index] : []))

/** The shortest TTL with which a node has granted this token. */
export const grantedTtlMs = (votes: readonly Vote[], token: number): number =>
  Math.min(
    ...votes.flatMap((vote) => (vote.is === 'granted' && vote.granted.token === token ? [vote.granted.ttlMs] : [])),
  )

/**
 * Whether this claim wins a split vote. The winner keeps its votes and asks the other nodes again. All other claims
 * must withdraw, or no claim would get a majority.
 *
 * The claim with the smallest granted token wins. If tokens are equal, the claim on the node with the lowest index
 * wins. Proposed tokens cannot be used for this: a node may grant a higher token than was proposed, and rivals see only
 * the granted token.
 */
export function winsSplitVote(votes: readonly Vote[], majority: number): boolean {
  if (!isSplitVote(votes, majority)) return false
  const tokens = votes.map(tokenOf)
  return votes[tokens.indexOf(Math.min(...tokens))]?.is === 'granted'
}

/** The token of the claim that has a node's vote. Infinity if no claim is known to have it. */
function tokenOf(vote: Vote): number {
  if (vote.is === 'granted') return vote.granted.token
  return vote.is === 'held' && isRival(vote.held) ? vote.held.token : Number.POSITIVE_INFINITY
}

/**
 * Whether this claim and its rivals together have a majority of the votes, while no claim is known to have a majority
 * by itself.
 */
export function isSplitVote(votes: readonly Vote[], majority: number): boolean {
  const mine = countVotes(votes, 'granted')
  if (mine === 0 || mine >= majority) return false
  return mine + rivalsOf(votes).length >= majority && !isHeldByAnother(votes, majority)
}

const rivalsOf = (votes: readonly Vote[]): Refused[] =>
  votes.flatMap((vote) => (vote.is === 'held' && isRival(vote.held) ? [vote.held] : []))

/** The indexes of the nodes that have refused a claim, and may still grant it. */
export const refusingNodes = (votes: readonly Vote[]): number[] =>
  votes.flatMap((vote, index) => (vote.is === 'held' && vote.held.because !== 'ended' ? [index] : []))

const isRival = ({ because }: Refused) => because === 'held' || because === 'reserved'

/** Whether one other claim has a majority. Rivals can draw the same token, so their holders are compared too. */
export function isHeldByAnother(votes: readonly Vote[], majority: number): boolean {
  const rivals = rivalsOf(votes)
  return rivals.some(
    ({ token, holder }) =>
      rivals.filter((other) => other.token === token && other.holder === holder).length >= majority,
  )
}

/** Merges the refusals of the nodes into one refusal. */
export function mergeRefusals(votes: readonly Vote[], majority: number): Refused {
  const refusals = votes.flatMap((vote) => (vote.is === 'held' ? [vote.held] : []))
  const last = [...refusals].sort((a, b) => b.token - a.token)[0]
  // The key is free as soon as it is free on a majority.
  const remaining = refusals.map(({ remainingMs }) => remainingMs).sort((a, b) => a - b)
  return {
    is: 'held',
    because: mostFrequent(refusals.map(({ because }) => because)) ?? 'held',
    holder: mostFrequent(refusals.map(({ holder }) => holder).filter((holder) => holder !== '')) ?? '',
    token: last?.token ?? 0,
    remainingMs: remaining[Math.min(majority, remaining.length) - 1] ?? 0,
  }
}

/**
 * For a request with `replaces`: whether the replaced claim still held the key. Each node reports this for itself. The
 * result is true unless the nodes that report false rule out a majority, as two of three nodes do. The result is
 * undefined if no node has reported.
 */
export function mergeReplaced(votes: readonly Vote[], majority: number): boolean | undefined {
  const answers = votes.flatMap((vote) => {
    const replaced = vote.is === 'granted' ? vote.granted.replaced : vote.is === 'held' ? vote.held.replaced : undefined
    return replaced === undefined ? [] : [replaced]
  })
  if (answers.length === 0) return undefined
  return answers.filter((replaced) => !replaced).length <= votes.length - majority
}

/** The answer of a node to a renewal; undefined while it is pending. */
export type RenewVote = RenewOutcome | undefined

/** Returns `renewed` once a majority has renewed, `lost` once a majority is out of reach, and undefined before. */
export function decideRenewal(votes: readonly RenewVote[], majority: number): RenewOutcome | undefined {
  const ttls = votes.flatMap((vote) => (vote?.is === 'renewed' ? [vote.ttlMs] : []))
  if (ttls.length >= majority) return { is: 'renewed', ttlMs: Math.min(...ttls) }
  const reasons = votes.flatMap((vote) => (vote?.is === 'lost' ? [vote.reason] : []))
  if (reasons.length > votes.length - majority) return { is: 'lost', reason: mergeLostReasons(reasons) }
  return undefined
}

const BY_WEIGHT: readonly StoreLostReason[] = ['revoked', 'taken', 'released', 'expired']

/** The reason that most nodes give. A tie goes to the more specific reason. */
export const mergeLostReasons = (reasons: readonly StoreLostReason[]): StoreLostReason =>
  mostFrequent([...reasons].sort((a, b) => BY_WEIGHT.indexOf(a) - BY_WEIGHT.indexOf(b))) ?? 'expired'

/** How many votes are of this kind. */
export function countVotes(votes: readonly Vote[], is: Vote['is']): number {
  let found = 0
  for (const vote of votes) if (vote.is === is) found++
  return found
}

/** How many nodes have refused for this reason. */
export const countRefusals = (votes: readonly Vote[], because: Refused['because']): number =>
  votes.filter((vote) => vote.is === 'held' && vote.held.because === because).length

/** The most frequent value. A tie goes to the first value. */
export function mostFrequent<T>(values: readonly T[]): T | undefined {
  const counts = new Map<T, number>()
  for (const value of values) counts.set(value, (counts.get(value) ?? 0) + 1)
  return [...counts].sort(([, a], [, b]) => b - a)[0]?.[0]
}
