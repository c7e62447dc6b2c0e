// For how long etcd remembers claims that have ended, so that an acquire which arrives late is refused.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type EtcdStore, type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { countKeysPerEtcdLease } from '../attached-keys.js'

const [MINUTE_S, HOUR_S] = [60, 3_600]
const DAY_S = 24 * HOUR_S

describe('etcd remembers a claim that has ended', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(() => server?.stop())

  /** For how long, in seconds, after one lease was acquired and another one released, or withdrawn. */
  async function rememberedAfter(otherTtlS: number, how: 'release' | 'withdraw', more: Partial<EtcdStoreOptions> = {}) {
    const store = etcdStore({ endpoints: [server.url], prefix: `${otherTtlS} ${how}/`, ...more })
    const ask = (key: string, ttlS: number) => ({ key, claim: 'a', holder: 'h', ttlMs: 1_000 * ttlS })
    await store.acquire(ask('other', otherTtlS))
    await store.acquire(ask('k', 30))
    if (how === 'release') await store.release({ ...ask('k', 30), token: 1 })
    else await store.withdraw('k', 'a')
    expect(await store.acquire(ask('k', 30))).toMatchObject({ is: 'held', because: 'ended' })
    await store.close()
    const name = how === 'release' ? `${store.prefix}l/k` : `${store.prefix}t/k\0a`
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(name) })) as {
      kvs: { lease: string }[]
    }
    return Number((await postToGateway(server.url, '/v3/lease/timetolive', { ID: kvs[0]?.lease })).grantedTTL)
  }

  it.each([
    ['a minute at least', 10, MINUTE_S, 2 * MINUTE_S],
    ['two of the longest ttls that its process has asked for', HOUR_S, 2 * HOUR_S, 4 * HOUR_S],
    ['a day at most, beside a lease of ten years', 3_650 * DAY_S, 12 * HOUR_S, DAY_S],
  ])('for %s', async (_, otherTtlS, leastS, mostS) => {
    for (const how of ['release', 'withdraw'] as const) {
      const seconds = await rememberedAfter(otherTtlS, how)
      expect(seconds).toBeGreaterThanOrEqual(leastS)
      expect(seconds).toBeLessThanOrEqual(mostS)
    }
  })

  it('for longer where endedRetentionMs says so', async () => {
    const week = { endedRetentionMs: 7_000 * DAY_S }
    expect(await rememberedAfter(30, 'release', week)).toBeGreaterThanOrEqual(7 * DAY_S)
  })

  const call = { timeoutMs: 60_000 }
  const request = (key: string, claim = 'a') => ({ key, claim, holder: 'h', ttlMs: 600_000, shares: true })
  const keys = (length: number) => Array.from({ length }, (_, n) => `order:${n}`)

  it.each<[string, (store: EtcdStore, key: string) => Promise<unknown>]>([
    ['releases', (store, key) => store.release({ ...request(key), token: 1 }, call)],
    ['handovers', (store, key) => store.acquire({ ...request(key, 'b'), replaces: 'a' }, call)],
    ['withdrawals', (store, key) => store.withdraw(key, 'a', call)],
    ['forced revocations', (store, key) => store.revoke(key, { force: true }, call)],
  ])('on a new etcd lease after 250 ended claims, and keeps the earlier markers: %s', async (name, end) => {
    const store = etcdStore({ endpoints: [server.url], prefix: `${name}/` })
    await Promise.all(keys(8).map((key) => store.acquire(request(key), call)))
    // Withdrawals of one key fill most of the first etcd lease, and the concurrent calls then cross its limit.
    await Promise.all(keys(245).map((claim) => store.withdraw('busy', claim, call)))
    await Promise.all(keys(8).map((key) => end(store, key)))
    expect(await countKeysPerEtcdLease(server.url, `${store.prefix}l/`)).toEqual([5, 3])
    for (const key of keys(8)) expect(await store.acquire(request(key), call)).toMatchObject({ because: 'ended' })
    await store.close()
  })

  it('on one etcd lease, however often the same keys are released', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'repeated/' })
    async function lock(key: string, claim: string) {
      await store.acquire(request(key, claim), call)
      await store.release({ ...request(key, claim), token: 1 }, call)
    }
    await lock('first', 'a')
    for (const claim of 'abcde') await Promise.all(keys(64).map((key) => lock(key, claim)))
    expect(await countKeysPerEtcdLease(server.url, `${store.prefix}l/`)).toEqual([65])
    await store.close()
  })
})
