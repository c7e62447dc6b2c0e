// A process can take over another process's lease with `adopt`. The quorum store then lacks the lease's holder, meta
// and token, but needs them to copy the lease to a node that has lost it. This file reads them from the nodes.
//
// The nodes may report different tokens. The store waits until a majority reports the lease's claim (its request id),
// and takes the greatest of their tokens. That is at least the grant's token, because this majority shares a node with
// the majority that granted the lease.
import type { LeaseRecord, RenewRequest } from '../../../protocol/contract.js'
import { toClaimId } from './claims.js'
import { type Quorum, runRound, successfulAnswers } from './quorum.js'

/** Reads the state of a claim that a majority has just renewed. */
export function loadAdoptedClaim(
  quorum: Quorum,
  { key, claim }: RenewRequest,
  expiresAtMs: number,
  onRead: () => void,
): void {
  const { claims, clock, adoptionQueue } = quorum
  const claimId = toClaimId(key, claim)
  const nowMs = clock.monoMs()
  const state = claims.adopt(claimId, expiresAtMs - nowMs, nowMs)
  if (state === undefined) return

  adoptionQueue.add(async () => {
    const record = await readMajorityRecord(quorum, key, claim).catch(() => null) // the next renewal tries again
    if (claims.get(claimId) !== state) return
    if (record === null) {
      claims.forget(claimId)
      return
    }

    state.holder = record.holder
    state.meta = record.meta ?? undefined
    state.token = record.token
    onRead()
  })
}

/** Returns the claim's record, with the greatest token of a majority. Null if the claim is revoked or lost. */
async function readMajorityRecord(quorum: Quorum, key: string, claim: string): Promise<LeaseRecord | null> {
  const { nodes, majority } = quorum
  return await runRound<LeaseRecord | null, LeaseRecord | null>(quorum, undefined, {
    label: 'an inspection',
    send: (store, options) => store.inspect(key, options),
    decide(replies) {
      const answers = successfulAnswers(replies)
      const claimRecords = answers.filter(
        (record) => record !== null && record.state === 'held' && record.claim === claim,
      ) as LeaseRecord[]
      if (claimRecords.some(({ revoked }) => revoked)) return null

      const [firstRecord] = claimRecords
      if (firstRecord !== undefined && claimRecords.length >= majority)
        return { ...firstRecord, token: Math.max(...claimRecords.map(({ token }) => token)) }

      const unansweredCount = nodes.length - answers.length
      const isMajorityImpossible = claimRecords.length + unansweredCount < majority
      return isMajorityImpossible ? null : undefined // undefined waits for more replies
    },
  })
}
