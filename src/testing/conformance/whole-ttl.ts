// Checks that a lease lasts for its whole TTL. The holder counts down that TTL on its own clock, so a store that ends
// the lease earlier causes two holders at once. The case reads the remaining time instead of waiting for the expiry.
import { systemClock } from '../../core/clock.js'
import { TEN_YEARS_MS } from '../../core/lease-defaults.js'
import type { RenewRequest } from '../../protocol/contract.js'
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'
import { mayLag } from './lag.js'
import type { ConformanceWorld } from './world.js'

/** A store that rounds TTLs down to seconds loses this part of a TTL. */
const ALMOST_A_SECOND_MS = 999
/** Allows for coarse clocks, and for the drift between two clocks during the case. */
const SLACK_MS = 100

type Lease = Pick<RenewRequest, 'key' | 'ttlMs'>

export const wholeTtl: readonly CaseDefinition[] = [
  {
    id: 'G1-lease-lasts-its-ttl',
    title: 'a grant, and each renewal of one call, lasts for its whole TTL, which can be ten years',
    async run(w, [a]) {
      const buildLeases = (...ttls: number[]): Lease[] => ttls.map((ttlMs, i) => ({ key: `${w.key}${i}`, ttlMs }))
      const leases = buildLeases(w.longMs + ALMOST_A_SECOND_MS, w.longMs, TEN_YEARS_MS)
      await w.forAll(leases, async (lease) => {
        const sentAtMs = systemClock.monoMs()
        await w.granted(a, lease)
        await checkRemaining(w, lease, sentAtMs, 'a grant')
      })

      // In a quorum, a lagging node may still report the time from before a renewal.
      if (!mayLag(w.store)) {
        const renewals = buildLeases(2 * w.longMs + ALMOST_A_SECOND_MS, TEN_YEARS_MS)
        const sentAtMs = systemClock.monoMs()
        const outcomes = await w.store.renew(renewals.map((lease) => ({ ...lease, claim: a })))
        for (const { is } of outcomes) checkEqual(is, 'renewed', 'each renewal')
        await w.forAll(renewals, (lease) => checkRemaining(w, lease, sentAtMs, 'a renewal'))
      }

      // Otherwise each run of the suite leaves leases in the database for ten years.
      await w.forAll(leases, ({ key }) => w.freed(a, { key }))
    },
  },
]

/** Throws unless a refusal reports at least the lease's TTL, minus the time since the request was sent. */
async function checkRemaining(
  w: ConformanceWorld,
  { key, ttlMs }: Lease,
  sentAtMs: number,
  label: string,
): Promise<void> {
  const [, rival] = w.claims()
  const { remainingMs } = await w.refused(rival, 'held', { key })

  const realElapsedMs = systemClock.monoMs() - sentAtMs
  // With simulated delays, more time passes on a store's virtual clock than on the system clock.
  const elapsedMs = Math.ceil(Math.max(realElapsedMs, (await w.inspect({ key }))?.heldMs ?? 0))
  const minRemainingMs = ttlMs - elapsedMs - SLACK_MS
  check(
    remainingMs >= minRemainingMs,
    `after ${label} for ${ttlMs} ms, remainingMs of a refusal should be at least ${minRemainingMs}, but is ${remainingMs}`,
  )
}
