// Only compaction removes the revisions that locks leave in etcd.
import { expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('the revisions of released locks outlast prune, and compaction removes them', async () => {
  const server = await EtcdServer.start()
  const store = etcdStore({ endpoints: [server.url] })
  const leases = createLeases({ store })
  onTestFinished(() => leases.close().finally(() => server.stop()))
  const post = (path: string, body: object) =>
    fetch(`${server.url}/v3/kv/${path}`, { method: 'POST', body: JSON.stringify(body) })
  const ALL = { key: btoa('\0'), range_end: btoa('\0') }
  const revision = async () =>
    ((await (await post('range', ALL)).json()) as { header: { revision: string } }).header.revision

  const whileHeld = await leases.hold('order', revision)
  await store.prune({ olderThanMs: 0 })
  expect(await (await post('range', { ...ALL, revision: whileHeld })).json()).toHaveProperty('kvs')
  await post('compaction', { revision: await revision() })
  expect(await (await post('range', { ...ALL, revision: whileHeld })).text()).toContain('compacted')
})
