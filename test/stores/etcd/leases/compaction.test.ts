// Only compaction removes the revisions that locks leave in etcd, so the page has to ask for it.
import { readFileSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('the revisions of released locks outlast prune, and the page asks for the compaction that removes them', async () => {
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
  expect(readFileSync(new URL('../../../../docs/stores/etcd.md', import.meta.url), 'utf8')).toContain(
    '--auto-compaction-retention',
  )
})
