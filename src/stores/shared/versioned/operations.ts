// The lease operations of a compare-and-set store. Each wraps the pure function of the same name in protocol.ts as a
// `KeyOperation`, which update.ts runs in a loop of read, decide and write.
//
// A grant or renewal is a heartbeat, which restarts the waiters' countdown of the TTL. An `other` write is not.
import type {
  AcquireRequest,
  Granted,
  LeaseRecord,
  Refused,
  ReleaseOutcome,
  RenewOutcome,
  RenewRequest,
} from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import type { KeyOperation } from './update.js'

const RULES: protocol.StoreRules = {
  nextToken: protocol.counterToken, // A placeholder: the backend chooses the real fencing token when it writes.
  endedRetentionMs: protocol.ENDED_RETENTION_MS,
}

/** `ttlMs` is the request's TTL, rounded up to the backend's resolution. */
export function acquire(request: AcquireRequest, ttlMs: number): KeyOperation<Granted | Refused> {
  return {
    // A record has room for only one holder, so `limit` is always 1.
    decide: (state, nowMs) => protocol.acquire(state, { ...request, ttlMs, limit: 1 }, nowMs, RULES),
    classifyWrite(answer, before, after) {
      if (answer.is === 'held') return 'other'
      // `changes` counts grants. If it is unchanged, the client is retrying an acquire whose reply was lost, and counts
      // its TTL from the retry. Writing a renewal makes waiters do the same, or they would take the key too early.
      return after.changes > before.changes ? 'grant' : 'renewal'
    },
    onGrantDelay: (remainingMs, { token }) => ({ is: 'held', because: 'new', holder: '', token, remainingMs }),
  }
}

/** A renewal is a heartbeat even if it does not extend the lease. */
export function renew({ claim, last = false }: RenewRequest, ttlMs: number): KeyOperation<RenewOutcome> {
  return {
    decide(state, nowMs) {
      const transition = protocol.renew(state, { claim, ttlMs, last }, nowMs)
      // If the lease is lost, return the original state, so that nothing is written.
      return transition.answer.is === 'lost' ? { ...transition, state } : transition
    },
    classifyWrite: () => (last ? 'last renewal' : 'renewal'),
  }
}

export function release(claim: string): KeyOperation<ReleaseOutcome> {
  return { decide: (state, nowMs) => protocol.release(state, claim, nowMs) }
}

export function withdraw(claim: string): KeyOperation<unknown> {
  return { decide: (state, nowMs) => protocol.withdraw(state, claim, nowMs, RULES) }
}

/**
 * Answers with the record from before the revocation, or null if the key was free. If the reply to a write is lost, the
 * key may have a new holder before the retry. So only the holder that the first attempt found is revoked.
 */
export function revoke(key: string, force: boolean, claim?: string): KeyOperation<LeaseRecord | null> {
  let targetLease: LeaseRecord | null = null
  return {
    skipsCache: true,
    decide(state, nowMs) {
      if (targetLease !== null && state.claim !== targetLease.claim) return { state, answer: targetLease }

      const transition = protocol.revoke(state, force, nowMs, RULES, claim)
      if (transition.answer) targetLease ??= protocol.record(key, state, nowMs)
      return { ...transition, answer: targetLease }
    },
  }
}
