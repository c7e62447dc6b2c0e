// Cases for a "last renewal", which is a renewal with `last: true`. An ordinary renewal never shortens a lease. After a
// last renewal, the lease expires when the requested ttl is over, even if more time was left before.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'
import { mayLag } from './lag.js'
import { grantAndExpire, passStoreTime } from './steps.js'
import type { ConformanceWorld } from './world.js'

async function sendLastRenewal(w: ConformanceWorld, claim: string, ttlMs: number): Promise<number> {
  const outcome = await w.renew(claim, { ttlMs, last: true })
  check(outcome.is === 'renewed', `the last renewal should be renewed, but is ${outcome.is}`)
  check(outcome.ttlMs >= ttlMs, `the last renewal should last for at least ${ttlMs} ms, but lasts for ${outcome.ttlMs}`)
  return outcome.ttlMs
}

export const lastRenewal: readonly CaseDefinition[] = [
  {
    id: 'G4-last-renewal-ends-sooner',
    title: 'the last renewal ends a longer lease when its own TTL expires, and not before',
    async run(w, [a, b]) {
      const grant = await w.granted(a)
      const ttlMs = await sendLastRenewal(w, a, w.ttlMs)
      const refusal = await w.refused(b, 'held')
      // In a quorum, a node that lags behind the majority may still report the longer lease.
      check(
        mayLag(w.store) || refusal.remainingMs < w.longMs / 2,
        `a lease of ${ttlMs} ms should not have ${refusal.remainingMs} ms left`,
      )

      await w.expire({ ...grant, ttlMs })
      await w.lost(a, ['expired'])
      await w.granted(b)
    },
  },
  {
    id: 'G4-last-renewal-keeps-the-key',
    title: 'the last renewal keeps the key taken beyond the ttl that was left',
    async run(w, [a, b]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      await sendLastRenewal(w, a, w.longMs)
      await w.expire(grant)
      await w.refused(b, 'held')
      await w.freed(a)
      await w.granted(b)
    },
  },
  {
    id: 'G4-last-renewal-for-those-who-come-later',
    title: 'when the last renewal has expired, a process that has just started is granted the key',
    needs: ['open'],
    async run(w, [a, b]) {
      await w.granted(a)
      await passStoreTime(w, await sendLastRenewal(w, a, w.ttlMs))
      await w.granted(b, {}, await w.open())
    },
  },
  {
    id: 'G4-last-renewal-of-a-lost-lease',
    title: 'the last renewal of a claim that expired is lost, and leaves the next holder alone',
    async run(w, [a, b]) {
      await grantAndExpire(w, a)
      await w.lost(a, ['expired'], { last: true })

      const takeover = await w.granted(b)
      await w.lost(a, ['taken', 'expired'], { last: true, ttlMs: w.ttlMs })
      await w.untouched(b, takeover)

      await w.store.revoke(w.key)
      await w.lost(b, ['revoked'], { last: true })
    },
  },
  {
    id: 'G3-last-renewal-repeated',
    title: 'the last renewal, repeated after a lost response, is renewed again, and the last response counts',
    async run(w, [a, b]) {
      const grant = await w.granted(a)
      await sendLastRenewal(w, a, w.longMs)
      const ttlMs = await sendLastRenewal(w, a, w.ttlMs)
      checkEqual((await w.inspect())?.changes, 1, 'the number of changes')
      await w.expire({ ...grant, ttlMs })
      await w.granted(b)
    },
  },
]
