// Decides which requests may hold one key together. Each request has a `limit`: the most holders that it tolerates,
// including itself. If all requests use the same limit, the key is a semaphore. If readers use a high limit and writers
// use 1, the key is a read/write lock.
import { isHeldExclusively, type KeyState, liveSharedHolders } from './state.js'

/**
 * Whether the request with the id `claim` can be granted. Counts the holders, the waiters ahead of it and the request
 * itself. Each of them has a limit, and the count must not exceed the smallest of those limits. Waiters are counted so
 * that a request never takes the slot of an earlier waiter.
 */
export function hasRoom(state: KeyState, claim: string, limit: number, nowMs: number): boolean {
  if (isHeldExclusively(state, nowMs)) return false

  const holders = liveSharedHolders(state, nowMs)
  let count = holders.length + 1
  let smallestLimit = limit
  for (const holder of holders) smallestLimit = Math.min(smallestLimit, holder.limit)

  for (const waiter of state.queue) {
    if (waiter.claim === claim) break
    if (waiter.freshUntilMs <= nowMs) continue
    count++
    smallestLimit = Math.min(smallestLimit, waiter.limit ?? 1)
  }
  return count <= smallestLimit
}

/** The claims in the queue for which `hasRoom` is true, found in one pass. */
export function waitersWithRoom(state: KeyState, nowMs: number): string[] {
  if (isHeldExclusively(state, nowMs)) return []

  const holders = liveSharedHolders(state, nowMs)
  let smallestLimit = Math.min(...holders.map((holder) => holder.limit))
  const claims: string[] = []
  for (const { claim, limit = 1, freshUntilMs } of state.queue) {
    if (freshUntilMs <= nowMs) continue
    smallestLimit = Math.min(smallestLimit, limit)
    if (holders.length + claims.length >= smallestLimit) break
    claims.push(claim)
  }
  return claims
}
