// Turns the stored state of a key into the record that `inspect` and `list` show.
import type { HolderRecord, LeaseRecord } from './contract.js'
import { isHeld, type KeyState, liveSharedHolders, type SharedHolder } from './state.js'

/** Returns null for a key that was never granted and has no queue. */
export function record(key: string, state: KeyState, nowMs: number): LeaseRecord | null {
  if (state.changes === 0 && state.queue.length === 0) return null

  const isKeyHeld = isHeld(state, nowMs)
  const sharedHolders = liveSharedHolders(state, nowMs)
  // An exclusive holder's fields are in the state itself.
  const oldestHolder = sharedHolders[0] ?? state
  const lastExpiryAtMs = Math.max(oldestHolder.expiresMs, ...sharedHolders.map((holder) => holder.expiresMs))

  return {
    key,
    state: isKeyHeld ? 'held' : 'free',
    holder: oldestHolder.holder,
    claim: oldestHolder.claim,
    token: state.token,
    ttlMs: state.ttlMs,
    remainingMs: isKeyHeld ? lastExpiryAtMs - nowMs : 0,
    heldMs: isKeyHeld ? nowMs - oldestHolder.grantedMs : 0,
    changes: state.changes,
    revoked: isKeyHeld && oldestHolder.revoked, // a revocation marks all holders, so checking the oldest is enough
    meta: oldestHolder.meta,
    waiters: state.queue
      .filter((waiter) => waiter.freshUntilMs > nowMs)
      .map((waiter) => ({ holder: waiter.holder, waitedMs: Math.max(0, nowMs - waiter.sinceMs) })),
    ...(sharedHolders.length === 0 ? {} : { holders: sharedHolders.map((holder) => toHolderRecord(holder, nowMs)) }),
  }
}

function toHolderRecord(sharedHolder: SharedHolder, nowMs: number): HolderRecord {
  const { holder, claim, token, limit, grantedMs, expiresMs, meta } = sharedHolder
  return { holder, claim, token, limit, heldMs: nowMs - grantedMs, remainingMs: expiresMs - nowMs, meta }
}
