// An etcd leader is paused while another is elected. When it resumes, it briefly still acts as the leader. etcd does
// not replicate keep-alives, so the former leader does two kinds of harm to etcd leases (the server's own TTL objects):
// it revokes those that were kept alive at the new leader, and accepts keep-alives that the new leader never receives.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { CallOptions } from '../../../../src/protocol/contract.js'
import { type EtcdStore, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdCluster, type EtcdServer, LONG_TIMEOUT_MS, postToGateway } from '../../../servers/etcd.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { useFirstEndpoint } from '../first-endpoint.js'
import { createNaiveSharedLease } from './naive.js'

/** On a busy machine, the election and the slow responses after it can prevent renewals for over ten seconds. */
const TTL_MS = 24_000

/** A queue entry lasts two poll intervals: normally 3 s, which a stall can exceed. In this store it lasts TTL_MS. */
function createStoreWithLongQueueEntries(endpoints: string[]): EtcdStore {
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

  const urlsExcept = (leader: EtcdServer) => cluster.urls.filter((url) => url !== leader.url)

  /**
   * Pauses the leader until it is replaced, and for `extraPauseMs` more. It then runs in isolation for the duration of
   * `whileIsolated`, and finally rejoins the cluster.
   */
  async function depose(leader: EtcdServer, extraPauseMs: number, whileIsolated: () => Promise<unknown>) {
    cluster.isolate(leader) // Otherwise it could learn of the new leader as soon as it resumes.
    await leader.freeze()
    await waitUntil('another leader', async () => (await cluster.waitForLeader()) !== leader)
    await realSleep(extraPauseMs)

    leader.thaw()
    await whileIsolated()
    cluster.heal()
  }

  /** Returns the create revisions of a key's queue entries, which decide the order of the queue. */
  async function readQueuePositions(url: string, key: string): Promise<string[]> {
    const range = { key: btoa(`holdfast/h/${key}\0`), range_end: btoa(`holdfast/h/${key}\x01`) }
    const { kvs = [] } = (await postToGateway(url, '/v3/kv/range', range, LONG_TIMEOUT_MS)) as {
      kvs?: { create_revision: string }[]
    }
    return kvs.map(({ create_revision }) => create_revision)
  }

  /**
   * Deposes the leader, and checks that two leases and a queue entry survive. Returns whether the former leader revoked
   * any naive etcd lease, which shows that the fault really occurred.
   */
  async function expectLeasesSurviveDeposition(): Promise<boolean> {
    const leader = await cluster.waitForLeader()
    const followerUrls = urlsExcept(leader)
    const [followerUrl = ''] = followerUrls
    // Frequent renewals leave most of the TTL for the election.
    const createClient = () =>
      createLeases({ store: createStoreWithLongQueueEntries(followerUrls), ttlMs: TTL_MS, renewEveryMs: 1_000 })
    const holder = createClient()
    const waiter = createClient()

    // A leader revokes 16 etcd leases at a time. Before it gets to the rest, it has learned of the new leader.
    const naiveLeases = await Promise.all(
      Array.from({ length: 24 }, (_, i) => createNaiveSharedLease(followerUrl, [`plain ${i}`], TTL_MS / 4)),
    )
    // With `maxHoldMs`, a key gets its own etcd lease instead of the shared one.
    const leases = await Promise.all([holder.acquire('shared'), holder.acquire('alone', { maxHoldMs: 3_600_000 })])
    const waiting = waiter.acquire('shared', { waitMs: 120_000 })
    const positionsBefore = await waitUntil('a queue entry', async () => {
      const positions = await readQueuePositions(followerUrl, 'shared')
      return positions.length > 0 ? positions : undefined
    })

    let shouldStopRenewing = false
    const naiveRenewals = (async () => {
      while (!shouldStopRenewing) {
        await Promise.all(naiveLeases.map((naiveLease) => naiveLease.renew().catch(() => {})))
        await realSleep(200)
      }
    })()

    // The former leader misses more than a TTL of keep-alives. It checks for expired etcd leases every 500 ms.
    await depose(leader, TTL_MS, () => realSleep(800))
    const isAnyNaiveLeaseGone = async () =>
      (await Promise.all(naiveLeases.map((naiveLease) => naiveLease.countRemainingKeys().catch(() => 1)))).includes(0)
    const hasRevoked = await waitUntil('a naive etcd lease to be revoked', isAnyNaiveLeaseGone, 15_000).catch(
      () => false,
    )
    shouldStopRenewing = true
    await naiveRenewals

    for (const lease of leases) await lease.renew()
    expect(leases.map(({ held }) => held)).toEqual([true, true])
    expect(await readQueuePositions(followerUrl, 'shared')).toEqual(positionsBefore)

    for (const lease of leases) await lease.release()
    await (await waiting).release()
    await holder.close()
    await waiter.close()
    return hasRevoked
  }

  it('G1: a renewed lease and a queue entry survive when the former leader revokes seemingly expired etcd leases', async () => {
    // The former leader does not always revoke anything, so repeat until it does. Holdfast has to survive every round.
    await waitUntil('a deposition in which the former leader revokes', expectLeasesSurviveDeposition, 240_000)
  })

  it('G1: no grant or renewal relies on a keep-alive that only the former leader accepted', async () => {
    const PAUSE_MS = 8_000
    const leader = await cluster.waitForLeader()
    const leaderKeepAliveResponses: string[] = []
    let leaderTxnCount = 0
    const createStore = () =>
      etcdStore({
        endpoints: [leader.url, ...urlsExcept(leader)],
        async fetch(url, init) {
          if (url === `${leader.url}/v3/kv/txn`) leaderTxnCount++
          const response = await fetch(url, init)
          if (url === `${leader.url}/v3/lease/keepalive`) leaderKeepAliveResponses.push(await response.clone().text())
          return response
        },
      })
    const makeRequest = (key: string, ttlMs = 30_000) => ({ key, claim: 'a', holder: 'h', ttlMs, shares: true })
    const renew = async (store: EtcdStore, key: string, call: CallOptions = {}) =>
      (await store.renew([makeRequest(key)], call))[0]?.is

    // 1. Each store gets a shared etcd lease for a TTL of 30 s, and is named after the operation that will reuse it.
    // The key 'moved' starts with a shorter TTL, so a renewal for 30 s has to move it.
    const stores = { renewal: createStore(), grant: createStore(), move: createStore() }
    for (const [name, store] of Object.entries(stores)) {
      await useFirstEndpoint(store)
      expect(await store.acquire(makeRequest(name))).toMatchObject({ is: 'granted' })
    }
    expect(await stores.move.acquire(makeRequest('moved', 20_000))).toMatchObject({ is: 'granted' })

    // 2. The former leader accepts a keep-alive from each store. It cannot serve the read that follows while it is
    // isolated, so the renewals are then aborted.
    await depose(leader, PAUSE_MS, async () => {
      const txnsBefore = leaderTxnCount
      const controller = new AbortController()
      const call = { timeoutMs: 30_000, signal: controller.signal }
      const renewals = Object.entries(stores).map(([name, store]) => renew(store, name, call).catch(() => {}))
      await waitUntil('the read after each keep-alive', () => leaderTxnCount >= txnsBefore + renewals.length)
      controller.abort()
      await Promise.all(renewals)
    })
    const accepted = expect.stringContaining('"TTL"')
    expect(leaderKeepAliveResponses).toEqual([accepted, accepted, accepted])

    // 3. Each operation must now give its key a full 30 s. If it trusted that keep-alive, about PAUSE_MS would be missing.
    const retry = (description: string, work: () => Promise<unknown>) =>
      waitUntil(description, () => work().catch(() => undefined))
    const startMs = performance.now()
    expect(await retry('a renewal', () => renew(stores.renewal, 'renewal'))).toBe('renewed')
    expect(await retry('a grant', () => stores.grant.acquire(makeRequest('granted')))).toMatchObject({ is: 'granted' })
    expect(await retry('a move', () => renew(stores.move, 'moved'))).toBe('renewed')

    for (const key of ['renewal', 'granted', 'moved']) {
      const lifetimeMs = Number((await stores.grant.inspect(key))?.remainingMs) + performance.now() - startMs
      expect(lifetimeMs, key).toBeGreaterThan(30_000 - PAUSE_MS / 2)
    }
    for (const store of Object.values(stores)) await store.close()
  })
})
