// Locks leave old revisions in etcd's history. Only compaction removes them.
import { expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('the revisions of a released lock survive prune, and compaction removes them', async () => {
  const server = await EtcdServer.start()
  const store = etcdStore({ endpoints: [server.url] })
  const leases = createLeases({ store })
  onTestFinished(() => leases.close().finally(() => server.stop()))

  const post = (path: string, body: object) =>
    fetch(`${server.url}/v3/kv/${path}`, { method: 'POST', body: JSON.stringify(body) })
  const ALL_KEYS = { key: btoa('\0'), range_end: btoa('\0') }
  const readRevision = async () =>
    ((await (await post('range', ALL_KEYS)).json()) as { header: { revision: string } }).header.revision

  const revisionWhileHeld = await leases.hold('order', readRevision)

  await store.prune({ olderThanMs: 0 })
  const afterPrune = await post('range', { ...ALL_KEYS, revision: revisionWhileHeld })
  expect(await afterPrune.json()).toHaveProperty('kvs')

  await post('compaction', { revision: await readRevision() })
  const afterCompaction = await post('range', { ...ALL_KEYS, revision: revisionWhileHeld })
  expect(await afterCompaction.text()).toContain('compacted')
})
