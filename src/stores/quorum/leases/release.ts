// Release, withdrawal and revocation. Each is sent to every node, and succeeds when a majority has confirmed it. The
// remaining nodes are handled in the background.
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
  const id = toClaimId(key, claim)
  const { attempts, claims, withdrawals, healing, nodes, majority } = quorum
  const { inFlight, queuedOnNodes: queued } = claims.get(id) ?? {}
  attempts.cancel(id)
  claims.forget(id)
  return runRound<ReleaseOutcome, ReleaseOutcome>(quorum, call, {
    label: 'a release',
    async send(store, options, index) {
      // The claim may be in this node's queue, after a split vote or an attempt to copy the lease there. Only a
      // withdrawal removes it from a queue.
      if (healing.stop(index, id) || queued?.has(index) === true) {
        await store.withdraw(key, claim, options)
        return { is: 'released' }
      }
      // If the release overtook the acquire, the node would ignore the release and then grant the lease. So the release
      // waits for the acquire's answer. If the wait times out, the claim is withdrawn on that node, which then refuses
      // the late acquire.
      if (inFlight?.has(index) === true) {
        await inFlight.waitForReplies(index)
        if (withdrawals.pendingNodes(id)?.has(index) === true) return { is: 'released' }
      }
      return store.release(grant, options)
    },
    decide(replies) {
      const answers = successfulAnswers(replies)
      if (answers.filter(({ is }) => is === 'released').length >= majority) return { is: 'released' }
      const reasons = answers.flatMap((answer) => (answer.is === 'lost' ? [answer.reason] : []))
      if (reasons.length > nodes.length - majority) return { is: 'lost', reason: mergeLostReasons(reasons) }
      return undefined
    },
    // If the answers have decided the outcome (released or lost), the claim is withdrawn here from the nodes that
    // failed. If too few nodes agreed, the release rejects, and the caller withdraws the claim from every node.
    onAllReplied: (replies, decision) =>
      decision !== undefined && withdrawals.enqueue(key, claim, failedOf(replies), 0),
  })
}

export function withdraw(quorum: Quorum, key: string, claim: string, call?: CallOptions): Promise<void> {
  return new Promise((resolve, reject) => {
    checkCall(quorum, call, 'a withdrawal')
    const id = toClaimId(key, claim)
    const { attempts, claims, withdrawals, nodes, majority } = quorum
    attempts.cancel(id)
    claims.forget(id)
    const limit = createRoundTimeout(quorum, call)
    const failed: { index: number; error: HoldfastError }[] = []
    let confirmed = 0
    for (const { index } of nodes) withdrawals.markPending(id, index)
    for (const node of nodes) {
      node.send('a withdrawal', limit, (store, options) => store.withdraw(key, claim, options), {
        onReply(reply) {
          if (reply.is === 'failed') failed.push({ index: node.index, error: reply.error })
          else {
            confirmed++
            withdrawals.markFinished(id, node.index)
          }
          // Once a majority refuses the claim, the remaining nodes are too few to grant it.
          if (confirmed === majority) resolve()
          if (confirmed + failed.length < nodes.length) return
          const indexes = failed.map(({ index }) => index)
          for (const index of indexes) withdrawals.markFinished(id, index)
          const errors = failed.map(({ error }) => error)
          if (confirmed >= majority) withdrawals.enqueue(key, claim, indexes, 0)
          else reject(noMajorityError(quorum, 'a withdrawal', errors, undefined, `${confirmed} confirmed`))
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
    send: (store, given) => store.revoke(key, options, given),
    decide(replies) {
      const answers = successfulAnswers(replies)
      const { claim, most } = findLeadingClaim(answers)
      const left = nodes.length - answers.length
      if (claim !== undefined && most >= majority)
        return shouldWaitForAgreement(quorum, replies) ? undefined : mergeRecords(key, answers, majority)
      return most + left < majority ? null : undefined
    },
    onAllReplied(replies, record) {
      // A forced revocation also has to free the nodes that did not answer.
      if (options.force === true && record) withdrawals.enqueue(key, record.claim, failedOf(replies), record.ttlMs)
    },
  })
}

const failedOf = (replies: NodeReplies<unknown>): number[] =>
  replies.flatMap((reply, index) => (reply?.is === 'failed' ? [index] : []))
