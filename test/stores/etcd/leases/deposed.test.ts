// An etcd leader is paused while another is elected. On waking it briefly acts as leader: it revokes etcd leases that
// were kept alive at the new leader, and accepts keep-alives that the new leader never receives.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { CallOptions } from '../../../../src/protocol/contract.js'
import { type EtcdStore, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdCluster, type EtcdServer, LONG_TIMEOUT_MS, postToGateway } from '../../../servers/etcd.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { useFirstEndpoint } from '../first-endpoint.js'
import { createNaiveSharedLease } from './naive.js'

const TTL_MS = 8_000

/** A client's queue entry expires after 3 s, which a stall can exceed. In this store it lasts as long as a lease. */
function withLongQueueEntries(endpoints: string[]): EtcdStore {
  const store = etcdStore({ endpoints })
  const acquire = store.acquire.bind(store)
  store.acquire = (request, call) =>
    acquire(request.queue ? { ...request, queue: { ...request.queue, pollMs: TTL_MS / 2 } } : request, call)
  return store
}

describe('etcd with a leader that was deposed while paused', () => {
  let cluster: EtcdCluster
  beforeAll(async () => {
    cluster = await EtcdCluster.start({ cuttable: true })
  })
  afterAll(() => cluster?.stop())

  const urlsWithout = (leader: EtcdServer) => cluster.urls.filter((url) => url !== leader.url)

  /** Pauses the leader until it is replaced, resumes it in isolation during `work`, then reconnects it. */
  async function depose(leader: EtcdServer, forMs: number, work: () => Promise<unknown>) {
    cluster.isolate(leader) // else it could learn of the new leader as soon as it wakes
    await leader.freeze()
    await waitUntil('another leader', async () => (await cluster.waitForLeader()) !== leader)
    await realSleep(forMs)
    leader.thaw()
    await work()
    cluster.heal()
  }

  /** The create revisions of the queue entries of a key. */
  async function placesOf(url: string, key: string): Promise<string[]> {
    const range = { key: btoa(`holdfast/h/${key}\0`), range_end: btoa(`holdfast/h/${key}\x01`) }
    const { kvs = [] } = (await postToGateway(url, '/v3/kv/range', range, LONG_TIMEOUT_MS)) as {
      kvs?: { create_revision: string }[]
    }
    return kvs.map(({ create_revision }) => create_revision)
  }

  /** Checks that a lease and a queue entry survive a deposition. Returns whether a plain etcd lease was revoked in it. */
  async function surviveDeposition(): Promise<boolean> {
    const leader = await cluster.waitForLeader()
    const urls = urlsWithout(leader)
    const [url = ''] = urls
    // Frequent renewals leave most of the ttl for the election.
    const client = () => createLeases({ store: withLongQueueEntries(urls), ttlMs: TTL_MS, renewEveryMs: 1_000 })
    const [holder, other] = [client(), client()]
    // A leader revokes 16 at a time. Before it gets to the rest, it has learned of the new leader.
    const plain = await Promise.all(
      Array.from({ length: 24 }, (_, i) => createNaiveSharedLease(url, [`plain ${i}`], TTL_MS / 4)),
    )
    const leases = await Promise.all([holder.acquire('shared'), holder.acquire('alone', { maxHoldMs: 3_600_000 })])
    const waiting = other.acquire('shared', { waitMs: 120_000 })
    const places = await waitUntil('a queue entry', async () => {
      const found = await placesOf(url, 'shared')
      return found.length > 0 ? found : undefined
    })
    let isOver = false
    const renewing = (async () => {
      while (!isOver) {
        await Promise.all(plain.map((one) => one.renew().catch(() => {})))
        await realSleep(200)
      }
    })()
    await depose(leader, TTL_MS, () => realSleep(800))
    const isOneGone = async () =>
      (await Promise.all(plain.map((one) => one.countRemainingKeys().catch(() => 1)))).includes(0)
    const hasRevoked = await waitUntil('the end of etcd leases that are kept alive', isOneGone, 15_000).catch(
      () => false,
    )
    isOver = true
    await renewing

    for (const lease of leases) await lease.renew()
    expect(leases.map(({ held }) => held)).toEqual([true, true])
    expect(await placesOf(url, 'shared')).toEqual(places)
    for (const lease of leases) await lease.release()
    await (await waiting).release()
    await holder.close()
    await other.close()
    return hasRevoked
  }

  it('G1: a renewed lease and a queue entry survive when the former leader revokes seemingly expired etcd leases', async () => {
    // The former leader does not always revoke anything. Holdfast has to survive every round.
    await waitUntil('a deposition in which the former leader revokes', surviveDeposition, 120_000)
  })

  it('G1: no grant or renewal relies on a keep-alive that only the former leader accepted', async () => {
    const leader = await cluster.waitForLeader()
    const accepted: string[] = []
    let transactions = 0
    const open = () =>
      etcdStore({
        endpoints: [leader.url, ...urlsWithout(leader)],
        async fetch(url, init) {
          if (url === `${leader.url}/v3/kv/txn`) transactions++
          const response = await fetch(url, init)
          if (url === `${leader.url}/v3/lease/keepalive`) accepted.push(await response.clone().text())
          return response
        },
      })
    const ask = (key: string, ttlMs = 30_000) => ({ key, claim: 'a', holder: 'h', ttlMs, shares: true })
    const renew = async (store: EtcdStore, key: string, call: CallOptions = {}) =>
      (await store.renew([ask(key)], call))[0]?.is
    // Each store has an etcd lease of 30 s. What follows relies on it.
    const stores = { renewal: open(), grant: open(), move: open() }
    for (const [name, store] of Object.entries(stores)) {
      await useFirstEndpoint(store)
      expect(await store.acquire(ask(name))).toMatchObject({ is: 'granted' })
    }
    expect(await stores.move.acquire(ask('moved', 20_000))).toMatchObject({ is: 'granted' })
    await depose(leader, TTL_MS, async () => {
      const [before, giveUp] = [transactions, new AbortController()]
      const call = { timeoutMs: 30_000, signal: giveUp.signal }
      const renewals = Object.entries(stores).map(([name, store]) => renew(store, name, call).catch(() => {}))
      await waitUntil('the read after each keep-alive', () => transactions >= before + renewals.length)
      giveUp.abort()
      await Promise.all(renewals)
    })
    const kept = expect.stringContaining('"TTL"')
    expect(accepted).toEqual([kept, kept, kept])
    const again = (what: string, work: () => Promise<unknown>) => waitUntil(what, () => work().catch(() => undefined))
    const sinceMs = performance.now()
    expect(await again('a renewal', () => renew(stores.renewal, 'renewal'))).toBe('renewed')
    expect(await again('a grant', () => stores.grant.acquire(ask('granted')))).toMatchObject({ is: 'granted' })
    expect(await again('a move', () => renew(stores.move, 'moved'))).toBe('renewed')
    for (const key of ['renewal', 'granted', 'moved']) {
      const lastsMs = Number((await stores.grant.inspect(key))?.remainingMs) + performance.now() - sinceMs
      expect(lastsMs, key).toBeGreaterThan(30_000 - TTL_MS / 2)
    }
    for (const store of Object.values(stores)) await store.close()
  })
})
