// A listing with several pages must be sorted. The store must not request a `sort_order` for this, because etcd would
// then read all records for each page.
import { expect, it, onTestFinished } from 'vitest'
import { type EtcdFetch, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('a listing with several pages is sorted by key, without asking etcd to sort', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const rangeBodies: string[] = []
  const recordingFetch: EtcdFetch = (url, init) => {
    if (url.endsWith('/kv/range')) rangeBodies.push(init.body)
    return fetch(url, init)
  }
  const store = etcdStore({ endpoints: [server.url], fetch: recordingFetch })
  onTestFinished(() => store.close())

  const keys = Array.from({ length: 90 }, (_, i) => `key:${90 - i}`)
  for (const key of keys) await store.acquire({ key, claim: key, holder: 'h', ttlMs: 600_000 })

  rangeBodies.length = 0
  const listedKeys: string[] = []
  for await (const { key } of store.list()) listedKeys.push(key)

  expect(listedKeys).toEqual(keys.toSorted())
  expect(rangeBodies.length).toBeGreaterThan(1)
  expect(rangeBodies.join()).not.toContain('sort_')
})
