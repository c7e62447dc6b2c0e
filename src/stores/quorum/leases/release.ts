// The three ways to end a claim (the id of one request for a lease) on a quorum:
// - `release` frees the key that the claim holds.
// - `withdraw` cancels the claim, whether it holds the key or not, and makes the nodes refuse its delayed acquires.
// - `revoke` ends the lease of the key's current holder.
//
// Each is sent to every node, and succeeds when a majority has confirmed it. The claim is then withdrawn from the
// failed nodes in the background, except after a revocation without `force`.
import type { HoldfastError } from '../../../core/errors.js'
import type { CallOptions, Grant, LeaseRecord, ReleaseOutcome } from '../../../protocol/contract.js'
import { toClaimId } from './claims.js'
import { findLeadingClaim, mergeRecords, shouldWaitForAgreement } from './inspect.js'
import {
  checkCall,
  createRoundTimeout,
  type NodeReplies,
  noMajorityError,
  type Quorum,
  runRound,
  successfulAnswers,
} from './quorum.js'
import { mergeLostReasons } from './vote.js'

export async function release(quorum: Quorum, grant: Grant, call?: CallOptions): Promise<ReleaseOutcome> {
  checkCall(quorum, call, 'a release')
  const { key, claim } = grant
  const claimId = toClaimId(key, claim)
  const { attempts, claims, withdrawals, healing, nodes, majority } = quorum
  const { inFlight, queuedOnNodes } = claims.get(claimId) ?? {}
  attempts.cancel(claimId)
  claims.forget(claimId)

  return runRound<ReleaseOutcome, ReleaseOutcome>(quorum, call, {
    label: 'a release',
    async send(store, options, nodeIndex) {
      // The claim may be in this node's queue, after a split vote or an attempt to copy the lease there (healing). Only
      // a withdrawal removes it from a queue.
      if (healing.stop(nodeIndex, claimId) || queuedOnNodes?.has(nodeIndex) === true) {
        await store.withdraw(key, claim, options)
        return { is: 'released' }
      }

      // If the release overtook the acquire, the node would ignore the release and then grant the lease. So the release
      // waits for the acquire's answer. If the wait times out, the claim is withdrawn on that node, which then refuses
      // the late acquire.
      if (inFlight?.has(nodeIndex) === true) {
        await inFlight.waitForReplies(nodeIndex)
        if (withdrawals.pendingNodes(claimId)?.has(nodeIndex) === true) return { is: 'released' }
      }
      return store.release(grant, options)
    },
    decide(replies) {
      const answers = successfulAnswers(replies)
      if (answers.filter(({ is }) => is === 'released').length >= majority) return { is: 'released' }
      const lostReasons = answers.flatMap((answer) => (answer.is === 'lost' ? [answer.reason] : []))
      if (lostReasons.length > nodes.length - majority) return { is: 'lost', reason: mergeLostReasons(lostReasons) }
      return undefined
    },
    // If the answers have decided the outcome (released or lost), the claim is withdrawn here from the nodes that
    // failed. If too few nodes agreed, the release rejects, and the caller withdraws the claim from every node.
    onAllReplied: (replies, decision) =>
      decision !== undefined && withdrawals.enqueue(key, claim, failedNodeIndexes(replies), 0),
  })
}

export function withdraw(quorum: Quorum, key: string, claim: string, call?: CallOptions): Promise<void> {
  return new Promise((resolve, reject) => {
    checkCall(quorum, call, 'a withdrawal')
    const claimId = toClaimId(key, claim)
    const { attempts, claims, withdrawals, nodes, majority } = quorum
    attempts.cancel(claimId)
    claims.forget(claimId)

    const timeout = createRoundTimeout(quorum, call)
    const failures: { index: number; error: HoldfastError }[] = []
    let confirmedCount = 0
    for (const { index } of nodes) withdrawals.markPending(claimId, index)

    for (const node of nodes) {
      node.send('a withdrawal', timeout, (store, options) => store.withdraw(key, claim, options), {
        onReply(reply) {
          if (reply.is === 'failed') failures.push({ index: node.index, error: reply.error })
          else {
            confirmedCount++
            withdrawals.markFinished(claimId, node.index)
          }
          // Once a majority refuses the claim, the remaining nodes are too few to grant it.
          if (confirmedCount === majority) resolve()
          if (confirmedCount + failures.length < nodes.length) return

          // Every node has replied. `enqueue` skips nodes that are marked as pending, so clear those marks first.
          const failedIndexes = failures.map(({ index }) => index)
          for (const index of failedIndexes) withdrawals.markFinished(claimId, index)
          const errors = failures.map(({ error }) => error)
          if (confirmedCount >= majority) withdrawals.enqueue(key, claim, failedIndexes, 0)
          else reject(noMajorityError(quorum, 'a withdrawal', errors, undefined, `${confirmedCount} confirmed`))
        },
      })
    }
  })
}

/** A revocation names no claim. If it reaches a node late, it applies to the key's next holder on that node. */
export async function revoke(
  quorum: Quorum,
  key: string,
  options: { readonly force?: boolean },
  call?: CallOptions,
): Promise<LeaseRecord | null> {
  checkCall(quorum, call, 'a revocation')
  const { nodes, majority, withdrawals } = quorum
  return await runRound<LeaseRecord | null, LeaseRecord | null>(quorum, call, {
    label: 'a revocation',
    send: (store, nodeCall) => store.revoke(key, options, nodeCall),
    decide(replies) {
      const answers = successfulAnswers(replies)
      const { claim, nodeCount } = findLeadingClaim(answers)
      const unansweredCount = nodes.length - answers.length
      if (claim !== undefined && nodeCount >= majority)
        return shouldWaitForAgreement(quorum, replies) ? undefined : mergeRecords(key, answers, majority)
      return nodeCount + unansweredCount < majority ? null : undefined
    },
    onAllReplied(replies, record) {
      // A forced revocation also has to free the nodes that did not answer.
      if (options.force === true && record)
        withdrawals.enqueue(key, record.claim, failedNodeIndexes(replies), record.ttlMs)
    },
  })
}

const failedNodeIndexes = (replies: NodeReplies<unknown>): number[] =>
  replies.flatMap((reply, index) => (reply?.is === 'failed' ? [index] : []))
