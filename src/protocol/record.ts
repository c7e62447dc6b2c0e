// Turns the stored state of a key into the record that `inspect` and `list` show.
import type { HolderRecord, LeaseRecord } from './contract.js'
import { isHeld, type KeyState, liveSharedHolders, type SharedHolder } from './state.js'

/** Returns null for a key that was never granted and has no queue. */
export function record(key: string, state: KeyState, nowMs: number): LeaseRecord | null {
  if (state.changes === 0 && state.queue.length === 0) return null
  const held = isHeld(state, nowMs)
  const shared = liveSharedHolders(state, nowMs)
  const oldest = shared[0] ?? state
  const expiresMs = Math.max(oldest.expiresMs, ...shared.map((holder) => holder.expiresMs))
  return {
    key,
    state: held ? 'held' : 'free',
    holder: oldest.holder,
    claim: oldest.claim,
    token: state.token,
    ttlMs: state.ttlMs,
    remainingMs: held ? expiresMs - nowMs : 0,
    heldMs: held ? nowMs - oldest.grantedMs : 0,
    changes: state.changes,
    revoked: held && oldest.revoked, // a revocation marks all holders, so checking the oldest is enough
    meta: oldest.meta,
    waiters: state.queue
      .filter((waiter) => waiter.freshUntilMs > nowMs)
      .map((waiter) => ({ holder: waiter.holder, waitedMs: Math.max(0, nowMs - waiter.sinceMs) })),
    ...(shared.length === 0 ? {} : { holders: shared.map((holder) => holderRecord(holder, nowMs)) }),
  }
}

function holderRecord(shared: SharedHolder, nowMs: number): HolderRecord {
  const { holder, claim, token, limit, grantedMs, expiresMs, meta } = shared
  return { holder, claim, token, limit, heldMs: nowMs - grantedMs, remainingMs: expiresMs - nowMs, meta }
}
