// Schedules store a value as a lease that lasts for years. The etcd leases (the server's own TTL objects) of such keys
// would pile up if they were left to expire, so the store revokes them once they are unused.
import { afterEach, beforeEach, expect, it } from 'vitest'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

const YEAR_S = 365 * 86_400
const TEN_YEARS_MS = 10_000 * YEAR_S

let server: EtcdServer
beforeEach(async () => {
  server = await EtcdServer.start()
})
afterEach(() => server?.stop())

/** Each store stands for a separate process. */
const createStore = () => etcdStore({ endpoints: [server.url] })
const makeRequest = (claim: string) => ({ key: 'k', claim, holder: 'h', ttlMs: TEN_YEARS_MS, meta: claim })

/** Returns the ids of the etcd leases that have more than a year left. */
async function listLongEtcdLeases(): Promise<string[]> {
  const { leases = [] } = (await postToGateway(server.url, '/v3/lease/leases', {})) as { leases?: { ID: string }[] }
  const ttls = await Promise.all(leases.map((lease) => postToGateway(server.url, '/v3/lease/timetolive', lease)))
  return ttls.filter(({ TTL }) => Number(TTL) > YEAR_S).map(({ ID }) => String(ID))
}

it('replacing, refusing and releasing a ten-year lease leave no unused etcd lease', async () => {
  await createStore().acquire({ ...makeRequest('0'), shares: true })
  const store = createStore()

  // The first two writers replace the claim of another process, and the third replaces its own.
  for (const [i, writer] of [createStore(), store, store].entries())
    expect(await writer.acquire({ ...makeRequest(`${i + 1}`), replaces: `${i}` })).toMatchObject({ is: 'granted' })
  expect(await listLongEtcdLeases()).toHaveLength(1)

  expect(await createStore().acquire({ ...makeRequest('late'), replaces: '1' })).toMatchObject({ is: 'held' })
  await waitUntil('only one long etcd lease', async () => (await listLongEtcdLeases()).length === 1)
  expect(await store.inspect('k')).toMatchObject({ state: 'held', meta: '3' })

  await store.release({ ...makeRequest('3'), token: 0 })
  await waitUntil('no long etcd lease', async () => (await listLongEtcdLeases()).length === 0)
})

it('a replacement keeps an old etcd lease that has another key, as those from version 0.1.0 may', async () => {
  await createStore().acquire(makeRequest('0'))
  const [oldEtcdLeaseId] = await listLongEtcdLeases()
  await postToGateway(server.url, '/v3/kv/put', { key: btoa('other'), lease: oldEtcdLeaseId })

  await createStore().acquire({ ...makeRequest('1'), replaces: '0' })

  expect(await listLongEtcdLeases()).toContain(oldEtcdLeaseId)
})

it('a replacement keeps an old etcd lease with a short TTL, which its process may use again', async () => {
  await createStore().acquire({ ...makeRequest('0'), ttlMs: 600_000, shares: true })
  const { leases: etcdLeasesBefore } = await postToGateway(server.url, '/v3/lease/leases', {})

  await createStore().acquire({ ...makeRequest('1'), replaces: '0' })

  expect((await postToGateway(server.url, '/v3/lease/leases', {})).leases).toEqual(
    expect.arrayContaining(etcdLeasesBefore as object[]),
  )
})

it('ten-year leases never share an etcd lease, so that revoking one cannot race with an acquire', async () => {
  const store = createStore()

  for (const key of ['a', 'b']) await store.acquire({ ...makeRequest('0'), key, shares: true })

  expect(await listLongEtcdLeases()).toHaveLength(2)
})
