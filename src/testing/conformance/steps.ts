// Requests, set-ups and checks that are shared by several files of cases. As methods of `ConformanceWorld` they would
// become part of the public API, so they are plain functions instead.
import type { Granted } from '../../protocol/contract.js'
import { check } from './check.js'
import { lagMs } from './lag.js'
import type { AcquireOverrides, ConformanceWorld } from './world.js'

/** A request that stays in the queue for longer than any case takes. */
export const queuedWithLongPoll = (w: ConformanceWorld): AcquireOverrides => ({ queue: { pollMs: w.longMs } })

/** A request that must be repeated to stay in the queue. The store drops it after `2 * w.ttlMs` without a repeat. */
export const queuedWithShortPoll = (w: ConformanceWorld): AcquireOverrides => ({ queue: { pollMs: w.ttlMs } })

/** Waits until `ms` have passed for the store. A store may round durations up, so this waits `ttlMsGrain` longer. */
export const passStoreTime = (w: ConformanceWorld, ms: number): Promise<void> =>
  w.passMs(ms + w.store.capabilities.ttlMsGrain + lagMs(w.store, w.ttlMs))

export async function grantAndExpire(w: ConformanceWorld, claim: string): Promise<Granted> {
  const grant = await w.granted(claim, { ttlMs: w.ttlMs })
  await w.expire(grant)
  return grant
}

/** The waiters stay queued without polling. */
export async function grantAndQueue(w: ConformanceWorld, holder: string, waiters: readonly string[]): Promise<Granted> {
  const grant = await w.granted(holder)
  for (const claim of waiters) await w.refused(claim, 'held', queuedWithLongPoll(w))
  return grant
}

export function checkTokenAbove({ token }: Granted, earlierToken: number): void {
  check(token > earlierToken, `the token should be above ${earlierToken}, but is ${token}`)
}
