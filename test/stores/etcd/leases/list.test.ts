// The order of a listing with several pages, and its requests to etcd.
import { expect, it, onTestFinished } from 'vitest'
import { type EtcdFetch, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'

it('a listing is sorted without a sort_order, with which etcd reads all records for each page', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const ranges: string[] = []
  const recording: EtcdFetch = (url, init) => {
    if (url.endsWith('/kv/range')) ranges.push(init.body)
    return fetch(url, init)
  }
  const store = etcdStore({ endpoints: [server.url], fetch: recording })
  onTestFinished(() => store.close())
  const keys = Array.from({ length: 90 }, (_, i) => `key:${90 - i}`)
  for (const key of keys) await store.acquire({ key, claim: key, holder: 'h', ttlMs: 600_000 })

  ranges.length = 0
  const listed: string[] = []
  for await (const { key } of store.list()) listed.push(key)
  expect(listed).toEqual(keys.toSorted())
  expect(ranges.length).toBeGreaterThan(1)
  expect(ranges.join()).not.toContain('sort_')
})
