// When a claim ends, the store writes a marker key, so that a late acquire for that claim is refused. These tests cover
// how long markers last, and how many of them share an etcd lease (the server's own TTL object).
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type EtcdStore, type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { countKeysPerEtcdLease } from '../attached-keys.js'

const MINUTE_S = 60
const HOUR_S = 3_600
const DAY_S = 24 * HOUR_S

describe('etcd: markers of ended claims', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(() => server?.stop())

  /** Ends a lease of 30 s in a store that also holds one of `otherTtlS`, and returns the TTL of the marker. */
  async function measureMarkerTtlS(
    otherTtlS: number,
    endBy: 'release' | 'withdraw',
    options: Partial<EtcdStoreOptions> = {},
  ) {
    const store = etcdStore({ endpoints: [server.url], prefix: `${otherTtlS} ${endBy}/`, ...options })
    const requestWithTtl = (key: string, ttlS: number) => ({ key, claim: 'a', holder: 'h', ttlMs: 1_000 * ttlS })
    await store.acquire(requestWithTtl('other', otherTtlS))
    await store.acquire(requestWithTtl('k', 30))

    if (endBy === 'release') await store.release({ ...requestWithTtl('k', 30), token: 1 })
    else await store.withdraw('k', 'a')
    expect(await store.acquire(requestWithTtl('k', 30))).toMatchObject({ is: 'held', because: 'ended' })
    await store.close()

    const markerKey = endBy === 'release' ? `${store.prefix}l/k` : `${store.prefix}t/k\0a`
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(markerKey) })) as {
      kvs: { lease: string }[]
    }
    return Number((await postToGateway(server.url, '/v3/lease/timetolive', { ID: kvs[0]?.lease })).grantedTTL)
  }

  // Each upper bound is twice the lower one, because the store doubles the TTL so that later markers can share it.
  it.each([
    ['at least a minute', 10, MINUTE_S, 2 * MINUTE_S],
    ['at least twice the longest TTL that the store has requested', HOUR_S, 2 * HOUR_S, 4 * HOUR_S],
    ['at most a day, even if the store holds a ten-year lease', 3_650 * DAY_S, 12 * HOUR_S, DAY_S],
  ])('a released or withdrawn claim is remembered for %s', async (_, otherTtlS, minS, maxS) => {
    for (const endBy of ['release', 'withdraw'] as const) {
      const markerTtlS = await measureMarkerTtlS(otherTtlS, endBy)

      expect(markerTtlS).toBeGreaterThanOrEqual(minS)
      expect(markerTtlS).toBeLessThanOrEqual(maxS)
    }
  })

  it('a released claim is remembered for a week if endedRetentionMs is a week', async () => {
    const options = { endedRetentionMs: 7_000 * DAY_S }

    expect(await measureMarkerTtlS(30, 'release', options)).toBeGreaterThanOrEqual(7 * DAY_S)
  })

  const longTimeout = { timeoutMs: 60_000 }
  const makeRequest = (key: string, claim = 'a') => ({ key, claim, holder: 'h', ttlMs: 600_000, shares: true })
  const makeNames = (length: number) => Array.from({ length }, (_, i) => `order:${i}`)

  it.each<[string, (store: EtcdStore, key: string) => Promise<unknown>]>([
    ['releases', (store, key) => store.release({ ...makeRequest(key), token: 1 }, longTimeout)],
    ['handovers', (store, key) => store.acquire({ ...makeRequest(key, 'b'), replaces: 'a' }, longTimeout)],
    ['withdrawals', (store, key) => store.withdraw(key, 'a', longTimeout)],
    ['forced revocations', (store, key) => store.revoke(key, { force: true }, longTimeout)],
  ])('after 250 markers, %s use a new etcd lease, and the earlier markers remain', async (name, endClaim) => {
    const store = etcdStore({ endpoints: [server.url], prefix: `${name}/` })
    await Promise.all(makeNames(8).map((key) => store.acquire(makeRequest(key), longTimeout)))

    // 245 withdrawals leave room for 5 markers on the first etcd lease, so 3 of the 8 concurrent calls need a new one.
    await Promise.all(makeNames(245).map((claim) => store.withdraw('busy', claim, longTimeout)))
    await Promise.all(makeNames(8).map((key) => endClaim(store, key)))

    expect(await countKeysPerEtcdLease(server.url, `${store.prefix}l/`)).toEqual([5, 3])
    for (const key of makeNames(8))
      expect(await store.acquire(makeRequest(key), longTimeout)).toMatchObject({ because: 'ended' })
    await store.close()
  })

  it('repeated releases of the same keys keep their markers on one etcd lease', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'repeated/' })
    async function acquireAndRelease(key: string, claim: string) {
      await store.acquire(makeRequest(key, claim), longTimeout)
      await store.release({ ...makeRequest(key, claim), token: 1 }, longTimeout)
    }

    // 321 releases exceed the limit of 250, but they overwrite the markers of only 65 keys.
    await acquireAndRelease('first', 'a')
    for (const claim of 'abcde') await Promise.all(makeNames(64).map((key) => acquireAndRelease(key, claim)))

    expect(await countKeysPerEtcdLease(server.url, `${store.prefix}l/`)).toEqual([65])
    await store.close()
  })
})
