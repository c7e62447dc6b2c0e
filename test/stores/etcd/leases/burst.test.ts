// A burst of more concurrent acquires than etcd can serve within the timeout of one call.
import { expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('etcd grants all of 10,000 free keys that are requested concurrently', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const leases = createLeases({ store: etcdStore({ endpoints: [server.url] }) })
  const options = { ttlMs: 600_000, waitMs: 240_000 }

  const granted = await Promise.all(Array.from({ length: 10_000 }, (_, i) => leases.acquire(`k${i}`, options)))

  expect(granted.filter((lease) => lease.held)).toHaveLength(10_000)
  await leases.close({ drainMs: 0 }).catch(() => {})
})
