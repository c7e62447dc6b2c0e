// Finds out why a quorum would refuse a lock although a majority of its nodes answers: too many of them cannot vote.
import type { CallOptions } from '../../../protocol/contract.js'
import {
  checkCall,
  type Quorum,
  readUptimeMsIfTooShort,
  recentRestartError,
  runRound,
  successfulAnswers,
} from './quorum.js'

/** Without a reason, the node or the quorum would grant a lock. */
interface Verdict {
  readonly reason: string | undefined
}

export async function findRefusal(quorum: Quorum, key: string, call?: CallOptions): Promise<string | undefined> {
  const { nodes, majority } = quorum
  const label = 'a health check'
  checkCall(quorum, call, label)

  const { reason } = await runRound<Verdict, Verdict>(quorum, call, {
    label,
    async send(store, options) {
      if (store.findRefusal === undefined) await store.inspect(key, options)
      const refusal = await store.findRefusal?.(key, options)
      const uptimeMs = await readUptimeMsIfTooShort(quorum, store, options)
      return { reason: refusal ?? (uptimeMs === undefined ? undefined : recentRestartError(uptimeMs).message) }
    },
    decide(replies) {
      const verdicts = successfulAnswers(replies)
      if (verdicts.filter(({ reason }) => reason === undefined).length >= majority) return { reason: undefined }
      if (replies.includes(undefined) || verdicts.length < majority) return undefined

      const reasons = replies.flatMap((reply, index) => {
        const text = reply?.is === 'failed' ? reply.error.message : reply?.answer.reason
        return text === undefined ? [] : `node ${index}: ${text}`
      })
      return { reason: `a lock needs ${majority} of ${nodes.length} nodes; ${reasons.join('; ')}` }
    },
  })
  return reason
}
