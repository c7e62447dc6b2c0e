// The operations that change a key. Each applies the function of the same name in protocol.ts, and says which kind of
// write stores the result. update.ts does the reading and writing.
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
  nextToken: protocol.counterToken, // The backend replaces this token.
  endedRetentionMs: protocol.ENDED_RETENTION_MS,
}

/** `ttlMs` is the request's TTL, rounded up to the backend's resolution. */
export function acquire(request: AcquireRequest, ttlMs: number): KeyOperation<Granted | Refused> {
  return {
    // A record has room for one holder, so these stores lack the capability `limit`.
    decide: (state, nowMs) => protocol.acquire(state, { ...request, ttlMs, limit: 1 }, nowMs, RULES),
    classifyWrite(answer, before, after) {
      if (answer.is === 'held') return 'other'
      // When the answer to a grant is lost, the client repeats its acquire and counts the ttl from the repeated request.
      // Waiters have been counting since the original grant, and would take the key too early. So the repeated acquire
      // is written as a renewal, which makes the waiters count anew.
      return after.changes > before.changes ? 'grant' : 'renewal'
    },
    onGrantDelay: (leftMs, { token }) => ({ is: 'held', because: 'new', holder: '', token, remainingMs: leftMs }),
  }
}

/** A renewal is a heartbeat even if it does not extend the lease. A lost renewal writes nothing. */
export function renew({ claim, last = false }: RenewRequest, ttlMs: number): KeyOperation<RenewOutcome> {
  return {
    decide(state, nowMs) {
      const renewed = protocol.renew(state, { claim, ttlMs, last }, nowMs)
      return renewed.answer.is === 'lost' ? { ...renewed, state } : renewed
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
 * Answers with the record from before the revocation, or null if the key was free. Only the holder that the first try
 * has found is revoked. The response to that try may be lost, and the key may have its next holder before the retry.
 */
export function revoke(key: string, force: boolean): KeyOperation<LeaseRecord | null> {
  let found: LeaseRecord | null = null
  return {
    skipsCache: true,
    decide(state, nowMs) {
      if (found !== null && state.claim !== found.claim) return { state, answer: found }
      const next = protocol.revoke(state, force, nowMs, RULES)
      if (next.answer) found ??= protocol.record(key, state, nowMs)
      return { ...next, answer: found }
    },
  }
}
