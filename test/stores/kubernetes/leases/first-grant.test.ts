// The first grant of a Lease waits out the second of its creation, even if a call has only a quarter of a second. The
// tests use virtual time, because a loaded machine may not answer that fast.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualApi, ROUND_TRIP_MS } from '../virtual-api.js'

/** Clients of one API server. */
function world() {
  const { clock, api } = createVirtualApi()
  let clients = 0
  const open = (ttlMs: number) => {
    const random = seededRandom(++clients)
    const store = kubernetesStore(api, { namespace: 'default', clock, random })
    return createLeases({ store, clock, random, ttlMs })
  }
  return { clock, open }
}

it.each([1_000, 2_000])(
  'the first grant succeeds at the first try and lasts for its whole ttl of %i ms',
  async (ttlMs) => {
    const { clock, open } = world()
    const leases = open(ttlMs)
    const startMs = clock.monoMs()
    const lease = await clock.advanceUntil(leases.tryAcquire('k'))
    expect(clock.monoMs() - startMs).toBeGreaterThanOrEqual(1_000)
    expect(lease?.remainingMs).toBeGreaterThan(0.9 * ttlMs - 5 * ROUND_TRIP_MS)
    await clock.advanceUntil(Promise.resolve(lease?.release()))
    await clock.advanceUntil(leases.close())
  },
)

it('the first grant goes to one of several concurrent clients', async () => {
  const { clock, open } = world()
  const clients = [1, 2, 3].map(() => open(1_000))
  const leases = await clock.advanceUntil(Promise.all(clients.map((client) => client.tryAcquire('k'))))
  expect(leases.filter((lease) => lease !== null)).toHaveLength(1)
  await clock.advanceUntil(Promise.all(leases.map((lease) => lease?.release())))
  await clock.advanceUntil(Promise.all(clients.map((client) => client.close())))
})
