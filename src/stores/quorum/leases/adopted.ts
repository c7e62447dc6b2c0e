// A process can take over another process's lease with `adopt`. The quorum store then lacks the lease's holder, meta
// and token, but needs them to copy the lease to a node that has lost it. This file reads them from the nodes.
//
// The nodes may report different tokens. The store waits until a majority reports the claim, and takes the greatest of
// the reported tokens. That token is at least the grant's token, because this majority shares a node with the majority
// that granted the lease.
import type { LeaseRecord, RenewRequest } from '../../../protocol/contract.js'
import { toClaimId } from './claims.js'
import { type Quorum, runRound, successfulAnswers } from './quorum.js'

/**
 * Reads the state of a claim that a majority has just renewed. Calls `onRead` if the read succeeds and the claim still
 * holds the key.
 */
export function loadAdoptedClaim(
  quorum: Quorum,
  { key, claim }: RenewRequest,
  untilMs: number,
  onRead: () => void,
): void {
  const { claims, clock, adoptionQueue: adoptions } = quorum
  const id = toClaimId(key, claim)
  const nowMs = clock.monoMs()
  const state = claims.adopt(id, untilMs - nowMs, nowMs)
  if (state === undefined) return
  adoptions.add(async () => {
    const record = await majorityRecord(quorum, key, claim).catch(() => null) // the next renewal tries again
    if (claims.get(id) !== state) return
    if (record === null) {
      claims.forget(id)
      return
    }
    state.holder = record.holder
    state.meta = record.meta ?? undefined
    state.token = record.token
    onRead()
  })
}

/** Returns the claim's record, with the greatest token of a majority. Null if the claim is revoked or lost. */
async function majorityRecord(quorum: Quorum, key: string, claim: string): Promise<LeaseRecord | null> {
  const { nodes, majority } = quorum
  return await runRound<LeaseRecord | null, LeaseRecord | null>(quorum, undefined, {
    label: 'an inspection',
    send: (store, options) => store.inspect(key, options),
    decide(replies) {
      const answers = successfulAnswers(replies)
      const mine = answers.filter((one) => one !== null && one.state === 'held' && one.claim === claim) as LeaseRecord[]
      if (mine.some(({ revoked }) => revoked)) return null
      const [first] = mine
      if (first !== undefined && mine.length >= majority)
        return { ...first, token: Math.max(...mine.map(({ token }) => token)) }
      return mine.length + nodes.length - answers.length < majority ? null : undefined
    },
  })
}
