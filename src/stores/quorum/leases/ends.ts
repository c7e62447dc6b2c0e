// Release, withdrawal and revocation. Each is sent to every node, and succeeds when a majority has confirmed it. The
// remaining nodes are handled in the background.
import type { HoldfastError } from '../../../core/errors.js'
import type { CallOptions, Grant, LeaseRecord, ReleaseOutcome } from '../../../protocol/contract.js'
import { idOf } from './claims.js'
import { awaitsAgreement, heldBy, merge } from './inspect.js'
import { answersOf, checkCall, limitOf, noMajority, type Quorum, type Replies, round } from './quorum.js'
import { whyLost } from './vote.js'

export async function release(quorum: Quorum, grant: Grant, call?: CallOptions): Promise<ReleaseOutcome> {
  checkCall(quorum, call, 'a release')
  const { key, claim } = grant
  const id = idOf(key, claim)
  const { attempts, claims, withdrawals, healing, nodes, majority } = quorum
  const { inFlight, queued } = claims.get(id) ?? {}
  attempts.cancel(id)
  claims.end(id)
  return round<ReleaseOutcome, ReleaseOutcome>(quorum, call, {
    what: 'a release',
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
        await inFlight.settled(index)
        if (withdrawals.of(id)?.has(index) === true) return { is: 'released' }
      }
      return store.release(grant, options)
    },
    judge(replies) {
      const answers = answersOf(replies)
      if (answers.filter(({ is }) => is === 'released').length >= majority) return { is: 'released' }
      const reasons = answers.flatMap((answer) => (answer.is === 'lost' ? [answer.reason] : []))
      if (reasons.length > nodes.length - majority) return { is: 'lost', reason: whyLost(reasons) }
      return undefined
    },
    // If the answers have decided the outcome (released or lost), the claim is withdrawn here from the nodes that
    // failed. If too few nodes agreed, the release rejects, and the caller withdraws the claim from every node.
    end: (replies, decision) => decision !== undefined && withdrawals.add(key, claim, failedOf(replies), 0),
  })
}

export function withdraw(quorum: Quorum, key: string, claim: string, call?: CallOptions): Promise<void> {
  return new Promise((resolve, reject) => {
    checkCall(quorum, call, 'a withdrawal')
    const id = idOf(key, claim)
    const { attempts, claims, withdrawals, nodes, majority } = quorum
    attempts.cancel(id)
    claims.end(id)
    const limit = limitOf(quorum, call)
    const failed: { index: number; error: HoldfastError }[] = []
    let confirmed = 0
    for (const { index } of nodes) withdrawals.begin(id, index)
    for (const node of nodes) {
      node.ask('a withdrawal', limit, (store, options) => store.withdraw(key, claim, options), {
        reply(reply) {
          if (reply.is === 'failed') failed.push({ index: node.index, error: reply.error })
          else {
            confirmed++
            withdrawals.done(id, node.index)
          }
          // Once a majority refuses the claim, the remaining nodes are too few to grant it.
          if (confirmed === majority) resolve()
          if (confirmed + failed.length < nodes.length) return
          const indexes = failed.map(({ index }) => index)
          for (const index of indexes) withdrawals.done(id, index)
          const errors = failed.map(({ error }) => error)
          if (confirmed >= majority) withdrawals.add(key, claim, indexes, 0)
          else reject(noMajority(quorum, 'a withdrawal', errors, undefined, `${confirmed} confirmed`))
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
  return await round<LeaseRecord | null, LeaseRecord | null>(quorum, call, {
    what: 'a revocation',
    send: (store, given) => store.revoke(key, options, given),
    judge(replies) {
      const answers = answersOf(replies)
      const { claim, most } = heldBy(answers)
      const left = nodes.length - answers.length
      if (claim !== undefined && most >= majority)
        return awaitsAgreement(quorum, replies) ? undefined : merge(key, answers, majority)
      return most + left < majority ? null : undefined
    },
    end(replies, record) {
      // A forced revocation also has to free the nodes that did not answer.
      if (options.force === true && record) withdrawals.add(key, record.claim, failedOf(replies), record.ttlMs)
    },
  })
}

const failedOf = (replies: Replies<unknown>): number[] =>
  replies.flatMap((reply, index) => (reply?.is === 'failed' ? [index] : []))
