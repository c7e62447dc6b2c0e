// @module-tag unit
// A new Lease must exist for a second before its first grant. A single attempt must still succeed, even if a short TTL
// limits each call to a quarter of a second. The tests use virtual time, because a loaded machine may not be that fast.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualApi, ROUND_TRIP_MS } from '../virtual-api.js'

/** The clients share one API server. */
function setUp() {
  const { clock, api } = createVirtualApi()
  let clientCount = 0
  const createClient = (ttlMs: number) => {
    const random = seededRandom(++clientCount)
    const store = kubernetesStore(api, { namespace: 'default', clock, random })
    return createLeases({ store, clock, random, ttlMs })
  }
  return { clock, createClient }
}

it.each([1_000, 2_000])(
  'tryAcquire of a new key succeeds after a second, which does not count against its TTL of %i ms',
  async (ttlMs) => {
    const { clock, createClient } = setUp()
    const leases = createClient(ttlMs)
    const startMs = clock.monoMs()

    const lease = await clock.advanceUntil(leases.tryAcquire('k'))

    expect(clock.monoMs() - startMs).toBeGreaterThanOrEqual(1_000)
    // The margin takes a tenth of the TTL.
    expect(lease?.remainingMs).toBeGreaterThan(0.9 * ttlMs - 5 * ROUND_TRIP_MS)

    await clock.advanceUntil(Promise.resolve(lease?.release()))
    await clock.advanceUntil(leases.close())
  },
)

it('the first grant goes to exactly one of several concurrent clients', async () => {
  const { clock, createClient } = setUp()
  const clients = [1, 2, 3].map(() => createClient(1_000))

  // The clients start at the same virtual instant, so each finds no Lease and tries to create it.
  const leases = await clock.advanceUntil(Promise.all(clients.map((client) => client.tryAcquire('k'))))

  expect(leases.filter((lease) => lease !== null)).toHaveLength(1)

  await clock.advanceUntil(Promise.all(leases.map((lease) => lease?.release())))
  await clock.advanceUntil(Promise.all(clients.map((client) => client.close())))
})
