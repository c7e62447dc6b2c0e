// @module-tag unit
// How often a waiting client polls the API server, with and without an open watch. The tests run in virtual time.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type KubernetesWatch, kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualApi } from '../virtual-api.js'

/** An open watch without events, as from a server that is shutting down. */
const silentWatch: KubernetesWatch = { watch: async () => ({ abort: () => {} }) }
const forbiddenWatch: KubernetesWatch = {
  async watch() {
    throw Object.assign(new Error('Forbidden'), { statusCode: 403 })
  },
}

/** One client holds the lease, and another has waited for it for 2 s. `requests` starts empty at that point. */
async function setUpWaiter(watch: KubernetesWatch) {
  const { clock, api, requests } = createVirtualApi()
  const createClient = (seed: number) => {
    const random = seededRandom(seed)
    return createLeases({ store: kubernetesStore(api, { namespace: 'default', watch, clock, random }), clock, random })
  }

  const heldLease = await clock.advanceUntil(createClient(1).acquire('k', { ttlMs: 600_000 }))
  const waiting = createClient(2).acquire('k', { waitMs: Number.POSITIVE_INFINITY })
  await clock.advance(2_000)
  requests.length = 0
  return { clock, requests, heldLease, waiting }
}

it('a waiter with an open watch polls every 2 to 4 s', async () => {
  const { clock, requests } = await setUpWaiter(silentWatch)

  await clock.advance(60_000)

  expect(requests.length).toBeLessThanOrEqual(30)
  expect(requests.length).toBeGreaterThanOrEqual(15) // It must still poll, because an open watch can miss events.
})

it('a waiter finds a release within 4 s if its watch does not report it (G8)', async () => {
  const { clock, heldLease, waiting } = await setUpWaiter(silentWatch)

  await clock.advanceUntil(heldLease.release())

  expect(await clock.advanceUntil(waiting, 4_100)).toMatchObject({ held: true })
})

it('a waiter without the permission to watch polls about once a second', async () => {
  const { clock, requests } = await setUpWaiter(forbiddenWatch)

  await clock.advance(60_000)

  expect(requests.length).toBeGreaterThanOrEqual(50)
})
