// For how long etcd remembers claims that have ended, so that an acquire which arrives late is refused.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, post } from '../../../servers/etcd.js'

const [MINUTE_S, HOUR_S] = [60, 3_600]
const DAY_S = 24 * HOUR_S

describe('etcd remembers a claim that has ended', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  }, 90_000)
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
    const { kvs } = (await post(server.url, '/v3/kv/range', { key: btoa(name) })) as { kvs: { lease: string }[] }
    return Number((await post(server.url, '/v3/lease/timetolive', { ID: kvs[0]?.lease })).grantedTTL)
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
})
