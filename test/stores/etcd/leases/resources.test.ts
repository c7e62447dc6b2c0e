// The resources that etcd holds for a long-running process must not grow with the number of keys that it has used.
import { it, onTestFinished } from 'vitest'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { expectBoundedResources, RECENT_KEYS_MAX } from '../../shared/resources.js'
import { countKeysPerEtcdLease } from '../attached-keys.js'

it('after many keys and waits, the connections, watchers, etcd leases and keys per etcd lease stay bounded', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const proxy = await tcpProxy({ port: server.port })
  onTestFinished(() => proxy.close())

  await expectBoundedResources({
    createStore: () => etcdStore({ endpoints: [`http://127.0.0.1:${proxy.port}`] }),
    async countResources() {
      const metrics = await (await fetch(`${server.url}/metrics`)).text()
      const { leases } = await postToGateway(server.url, '/v3/lease/leases', {})
      const [mostKeys] = await countKeysPerEtcdLease(server.url, 'holdfast/')
      return {
        connections: proxy.counts.open,
        watchers: Number(/^etcd_debugging_mvcc_watcher_total (\d+)/m.exec(metrics)?.[1]),
        etcdLeases: (leases as unknown[]).length,
        keysOnOneEtcdLease: Number(mostKeys),
      }
    },
    bounds: { keysOnOneEtcdLease: RECENT_KEYS_MAX },
  })
})
