// On a store without a clock, a new process counts every lease as held for a whole ttl. A check must not.
import { expect, it } from 'vitest'
import { createLeases, scheduleEach } from '../../../src/index.js'
import { type KubernetesLeases, kubernetesStore } from '../../../src/stores/kubernetes/index.js'
import { HealthReader } from '../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../src/tasks/health/problems.js'
import { faultyStore } from '../../../src/testing/index.js'
import { createVirtualApi } from '../../stores/kubernetes/virtual-api.js'
import { untilAborted } from '../cluster.js'
import { getClientContext, MINUTE } from './observed-cluster.js'

function cluster() {
  const { clock, api, objects } = createVirtualApi()
  const names = new Set<string>()
  const listing: KubernetesLeases = {
    ...api,
    async createNamespacedLease(request) {
      const created = await api.createNamespacedLease(request)
      names.add(String(request.body.metadata?.name))
      return created
    },
    listNamespacedLease: async () => ({ items: Array.from(names, (name) => objects.read(name)) }),
  }
  const open = () => kubernetesStore(listing, { namespace: 'app', clock })
  const newClient = () => createLeases({ store: open(), clock })
  const check = async () =>
    detectProblems(await clock.advanceUntil(new HealthReader(getClientContext({ leases: newClient() })).read()))
  const network = faultyStore(open(), { clock })
  return { clock, network, leases: createLeases({ store: network, clock, onEvent() {} }), newClient, check }
}

it('on Kubernetes, a new process sees the problem of a set while its worker lives, and not for long after', async () => {
  const { clock, network, leases, check } = cluster()
  scheduleEach(leases, 'sync', { list: () => [{ id: 1, cron: 'at noon' }] }, () => {})
  for (let count = 0; count < 20; count++) {
    await clock.advance(15_000)
    expect(await check()).toMatchObject([{ name: 'List broken', key: 'sync' }])
  }
  network.hang()
  await clock.advance(2 * MINUTE)
  expect(await check()).toEqual([])
})

it('on Kubernetes, a new process finds that the last leader has died, and can forget the election', async () => {
  const { clock, network, leases, newClient, check } = cluster()
  leases.elect('mailer', untilAborted)
  await clock.advance(2 * MINUTE)
  expect(await check()).toEqual([])
  network.hang()
  await clock.advance(MINUTE)
  expect(await check()).toMatchObject([{ name: 'No leader', key: 'mailer' }])
  expect(await clock.advanceUntil(newClient().forget('mailer'))).toBe(true)
  expect(await check()).toEqual([])
})
