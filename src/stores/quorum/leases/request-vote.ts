// A lease needs the votes of a majority of the quorum's nodes. This file sends the acquire to one node, and turns the
// node's reply into a `Vote`, which vote.ts counts.
import type { AcquireRequest, CallOptions, Granted, LeaseStore, Refused } from '../../../protocol/contract.js'
import { hasUnknownOutcome, type NodeReply } from '../driver/node.js'
import { type Quorum, readUptimeMsIfTooShort, recentRestartError } from './quorum.js'
import type { Vote } from './vote.js'

/**
 * A grant from a node that was restarted recently. The node may have forgotten another claim's lease, so its grant does
 * not count as a vote.
 */
interface GrantAfterRestart {
  readonly is: 'restarted'
  /** The node's uptime. */
  readonly keptForMs: number
}

export type VoteAnswer = Granted | Refused | GrantAfterRestart

export function requestVote(
  quorum: Quorum,
  store: LeaseStore,
  request: AcquireRequest,
  call: CallOptions,
): Promise<VoteAnswer> {
  const pendingAcquire = store.acquire(request, call)
  if (quorum.waitAfterLossMs === 0) return pendingAcquire

  return pendingAcquire.then(async (answer) => {
    const keptForMs = answer.is === 'granted' ? await readUptimeMsIfTooShort(quorum, store, call) : undefined
    return keptForMs === undefined ? answer : { is: 'restarted', keptForMs }
  })
}

export const PENDING_VOTE: Vote = { is: 'pending' }
/** Stands in for a node that is not asked, because the claim is being withdrawn there. */
export const CLAIM_ENDED_VOTE: Vote = {
  is: 'held',
  held: { is: 'held', because: 'ended', holder: '', token: 0, remainingMs: 0 },
}

export function toVote(reply: NodeReply<VoteAnswer>): Vote {
  if (reply.is === 'failed')
    return { is: 'failed', error: reply.error, applied: hasUnknownOutcome(reply.error) ? 'maybe' : 'no' }

  const { answer } = reply
  if (answer.is === 'granted') return { is: 'granted', granted: answer }
  if (answer.is === 'held') return { is: 'held', held: answer }
  return { is: 'failed', error: recentRestartError(answer.keptForMs), applied: 'yes' }
}
