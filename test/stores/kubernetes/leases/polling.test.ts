// How often a waiting client asks the API server beside its watch, in virtual time.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type KubernetesWatch, kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { createVirtualApi } from '../virtual-api.js'

/** An open watch without events, as from a server that is shutting down. */
const silent: KubernetesWatch = { watch: async () => ({ abort: () => {} }) }
const forbidden: KubernetesWatch = {
  async watch() {
    throw Object.assign(new Error('Forbidden'), { statusCode: 403 })
  },
}

/** One client holds the lease, and another waits for it. */
async function waitingWith(watch: KubernetesWatch) {
  const { clock, api, requests } = createVirtualApi()
  const open = (seed: number) => {
    const random = seededRandom(seed)
    return createLeases({ store: kubernetesStore(api, { namespace: 'default', watch, clock, random }), clock, random })
  }
  const held = await clock.advanceUntil(open(1).acquire('k', { ttlMs: 600_000 }))
  const waiting = open(2).acquire('k', { waitMs: Number.POSITIVE_INFINITY })
  await clock.advance(2_000)
  requests.length = 0
  return { clock, requests, held, waiting }
}

it('a client whose watch is open asks at most every 2 s', async () => {
  const { clock, requests } = await waitingWith(silent)
  await clock.advance(60_000)
  expect(requests.length).toBeLessThanOrEqual(30)
  expect(requests.length).toBeGreaterThanOrEqual(15) // an open watch proves nothing
})

it('a release of which the watch does not tell is found within 4 s (G8)', async () => {
  const { clock, held, waiting } = await waitingWith(silent)
  await clock.advanceUntil(held.release())
  expect(await clock.advanceUntil(waiting, 4_100)).toMatchObject({ held: true })
})

it('a client that may not watch asks about once a second', async () => {
  const { clock, requests } = await waitingWith(forbidden)
  await clock.advance(60_000)
  expect(requests.length).toBeGreaterThanOrEqual(50)
})
