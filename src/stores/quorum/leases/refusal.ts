// Finds out why a quorum would refuse a lock although a majority of its nodes answers: too many of them cannot vote.
import { StoreError } from '../../../core/errors.js'
import { TOTAL_TIMEOUT_MS_MAX } from '../../../core/hedged-call.js'
import type { CallOptions } from '../../../protocol/contract.js'
import {
  checkCall,
  type Quorum,
  readUptimeMsIfTooShort,
  recentRestartError,
  runRound,
  successfulAnswers,
} from './quorum.js'

export async function findRefusal(quorum: Quorum, key: string, call?: CallOptions): Promise<string | undefined> {
  const { nodes, majority } = quorum
  const label = 'a health check'
  checkCall(quorum, call, label)

  // A node that answers later than any acquire would wait cannot vote.
  const limits = { ...call, lateMs: Math.min(call?.lateMs ?? 0, TOTAL_TIMEOUT_MS_MAX) }
  const refusals = new Map<number, string>()
  const { reason } = await runRound<void, { readonly reason: string | undefined }>(quorum, limits, {
    label,
    async send(store, options, index) {
      if (store.findRefusal === undefined) await store.inspect(key, options)
      const storeRefusal = await store.findRefusal?.(key, options)
      const uptimeMs = await readUptimeMsIfTooShort(quorum, store, options)
      const refusal = storeRefusal ?? (uptimeMs === undefined ? undefined : recentRestartError(uptimeMs).message)
      if (refusal === undefined) return

      // As in an acquire, the node counts as failed, so that the round waits longer for the nodes that it now needs.
      refusals.set(index, refusal)
      throw new StoreError(refusal, { outcome: 'none' })
    },
    decide(replies) {
      const voterCount = successfulAnswers(replies).length
      if (voterCount >= majority) return { reason: undefined }
      if (replies.includes(undefined) || voterCount + refusals.size < majority) return undefined

      const reasons = replies.flatMap((reply, index) =>
        reply?.is === 'failed' ? `node ${index}: ${refusals.get(index) ?? reply.error.message}` : [],
      )
      return { reason: `a lock needs ${majority} of ${nodes.length} nodes; ${reasons.join('; ')}` }
    },
  })
  return reason
}
