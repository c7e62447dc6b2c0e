// The requests, set-ups and checks that several files of cases share. They are not methods of `ConformanceWorld`,
// because that class is public.
import type { Granted } from '../../protocol/contract.js'
import { check } from './check.js'
import type { AcquireOverrides, ConformanceWorld } from './world.js'

/** A request that stays in the queue for longer than any case takes. */
export const patient = (w: ConformanceWorld): AcquireOverrides => ({ queue: { pollMs: w.longMs } })

/** A request that loses its place in the queue after two ttls without a poll. */
export const polling = (w: ConformanceWorld): AcquireOverrides => ({ queue: { pollMs: w.ttlMs } })

/** Lets time pass until the store must consider `ms` to be over, although it may round them up. */
export const outlast = (w: ConformanceWorld, ms: number): Promise<void> =>
  w.passMs(ms + w.store.capabilities.ttlMsGrain)

/** Grants the key to `claim`, and lets that lease expire. */
export async function grantAndExpire(w: ConformanceWorld, claim: string): Promise<Granted> {
  const grant = await w.granted(claim, { ttlMs: w.ttlMs })
  await w.expire(grant)
  return grant
}

/** Grants the key to `holder`, and queues `waiters` in this order with `patient` requests. */
export async function grantAndQueue(w: ConformanceWorld, holder: string, waiters: readonly string[]): Promise<Granted> {
  const grant = await w.granted(holder)
  for (const claim of waiters) await w.refused(claim, 'held', patient(w))
  return grant
}

/** Throws unless the token of the grant is higher than `earlierToken`. */
export function risesAbove({ token }: Granted, earlierToken: number): void {
  check(token > earlierToken, `the token should rise above ${earlierToken}, but is ${token}`)
}
