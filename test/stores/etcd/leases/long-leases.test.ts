// Leases that last for years, as schedules use them to store a value, must not leave etcd leases behind.
import { afterEach, beforeEach, expect, it } from 'vitest'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

const YEAR_S = 365 * 86_400
let server: EtcdServer
beforeEach(async () => {
  server = await EtcdServer.start()
})
afterEach(() => server?.stop())

const open = () => etcdStore({ endpoints: [server.url] })
const request = (claim: string) => ({ key: 'k', claim, holder: 'h', ttlMs: 10_000 * YEAR_S, meta: claim })

async function longEtcdLeases(): Promise<string[]> {
  const { leases = [] } = (await postToGateway(server.url, '/v3/lease/leases', {})) as { leases?: { ID: string }[] }
  const times = await Promise.all(leases.map((lease) => postToGateway(server.url, '/v3/lease/timetolive', lease)))
  return times.filter(({ TTL }) => Number(TTL) > YEAR_S).map(({ ID }) => String(ID))
}

it('replacing, refusing and releasing a lease of ten years leave no unused etcd lease', async () => {
  await open().acquire({ ...request('0'), shares: true })
  const store = open()
  for (const [i, writer] of [open(), store, store].entries())
    expect(await writer.acquire({ ...request(`${i + 1}`), replaces: `${i}` })).toMatchObject({ is: 'granted' })
  expect(await longEtcdLeases()).toHaveLength(1)
  expect(await open().acquire({ ...request('late'), replaces: '1' })).toMatchObject({ is: 'held' })
  await waitUntil('one etcd lease', async () => (await longEtcdLeases()).length === 1)
  expect(await store.inspect('k')).toMatchObject({ state: 'held', meta: '3' })
  await store.release({ ...request('3'), token: 0 })
  await waitUntil('no etcd lease', async () => (await longEtcdLeases()).length === 0)
})

it('a replacement keeps an etcd lease that has another key, as those of version 0.1.0 may', async () => {
  await open().acquire(request('0'))
  const [lease] = await longEtcdLeases()
  await postToGateway(server.url, '/v3/kv/put', { key: btoa('other'), lease })
  await open().acquire({ ...request('1'), replaces: '0' })
  expect(await longEtcdLeases()).toContain(lease)
})

it('a replacement keeps a short etcd lease, which its process may use again', async () => {
  await open().acquire({ ...request('0'), ttlMs: 600_000, shares: true })
  const { leases } = await postToGateway(server.url, '/v3/lease/leases', {})
  await open().acquire({ ...request('1'), replaces: '0' })
  expect((await postToGateway(server.url, '/v3/lease/leases', {})).leases).toEqual(
    expect.arrayContaining(leases as object[]),
  )
})

it('leases of ten years never share an etcd lease, so that revoking one cannot race with an acquire', async () => {
  const store = open()
  for (const key of ['a', 'b']) await store.acquire({ ...request('0'), key, shares: true })
  expect(await longEtcdLeases()).toHaveLength(2)
})
