// Health checks on a store without a clock, here a fake Kubernetes API in virtual time. On such a store, a new process
// treats every lease as held for a whole TTL from when it first sees it. A health check must not, because it would then
// never notice that a lease or a record has expired.
import { expect, it } from 'vitest'
import { createLeases, scheduleEach } from '../../../src/index.js'
import { type KubernetesLeases, kubernetesStore } from '../../../src/stores/kubernetes/index.js'
import { HealthReader } from '../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../src/tasks/health/problems.js'
import { faultyStore } from '../../../src/testing/index.js'
import { createVirtualApi } from '../../stores/kubernetes/virtual-api.js'
import { untilAborted } from '../cluster.js'
import { getClientContext, MINUTE } from './observed-cluster.js'

/** `leases` is the client of a worker. `network.hang()` disconnects it, which looks like a crash to other clients. */
function setUp() {
  const { clock, api, objects } = createVirtualApi()
  const objectNames = new Set<string>()
  const apiWithListing: KubernetesLeases = {
    ...api,
    async createNamespacedLease(request) {
      const created = await api.createNamespacedLease(request)
      objectNames.add(String(request.body.metadata?.name))
      return created
    },
    listNamespacedLease: async () => ({ items: Array.from(objectNames, (name) => objects.read(name)) }),
  }

  const createStore = () => kubernetesStore(apiWithListing, { namespace: 'app', clock })
  const createClient = () => createLeases({ store: createStore(), clock })
  const checkFromNewClient = async () =>
    detectProblems(await clock.advanceUntil(new HealthReader(getClientContext({ leases: createClient() })).read()))

  const network = faultyStore(createStore(), { clock })
  const leases = createLeases({ store: network, clock })
  return { clock, network, leases, createClient, checkFromNewClient }
}

it("on Kubernetes, a new client sees a schedule set's problem until shortly after its worker has died", async () => {
  const { clock, network, leases, checkFromNewClient } = setUp()
  const invalidEntry = { id: 1, cron: 'at noon' }
  scheduleEach(leases, 'sync', { list: () => [invalidEntry] }, () => {})

  // The record of the problem has a TTL of 90 s, so it lasts these five minutes only if the worker rewrites it.
  for (let check = 0; check < 20; check++) {
    await clock.advance(15_000)
    expect(await checkFromNewClient()).toMatchObject([{ name: 'List broken', key: 'sync' }])
  }

  network.hang()
  await clock.advance(2 * MINUTE)
  expect(await checkFromNewClient()).toEqual([])
})

it('on Kubernetes, a new client detects that the last leader has died, and forget clears the problem', async () => {
  const { clock, network, leases, createClient, checkFromNewClient } = setUp()
  leases.elect('mailer', untilAborted)
  await clock.advance(2 * MINUTE)
  expect(await checkFromNewClient()).toEqual([])

  network.hang()
  await clock.advance(MINUTE)
  expect(await checkFromNewClient()).toMatchObject([{ name: 'No leader', key: 'mailer' }])

  expect(await clock.advanceUntil(createClient().forget('mailer'))).toBe(true)
  expect(await checkFromNewClient()).toEqual([])
})
