// Network partitions in a three-member cluster. An isolated member cannot reach its peers, but clients can still reach
// it, so the store must not get stale results from it.
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdCluster } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'
import { useFirstEndpoint } from '../first-endpoint.js'

describe('a partitioned etcd cluster of three members', () => {
  let cluster: EtcdCluster
  beforeAll(async () => {
    cluster = await EtcdCluster.start({ cuttable: true })
  })
  afterEach(() => cluster?.heal())
  afterAll(() => cluster?.stop())

  const makeRequest = (key: string, claim: string) => ({ key, claim, holder: claim, ttlMs: 600_000 })
  const createStore = (...urls: string[]) => etcdStore({ endpoints: urls })
  const resultOrError = (work: Promise<unknown>) =>
    work.then(
      (result) => result,
      (error: unknown) => error,
    )
  /** Repeats `work` until it stops throwing, because calls fail while the cluster elects a leader. */
  const retry = <Result>(description: string, work: () => Promise<Result>) =>
    waitUntil(description, () => work().catch(() => undefined), 60_000)

  it('an isolated leader fails acquires and inspections, while the majority keeps serving leases', async () => {
    const leader = await cluster.waitForLeader()
    const followerUrls = cluster.urls.filter((url) => url !== leader.url)
    const isolatedStore = createStore(leader.url)
    const majorityStore = createStore(...followerUrls)
    const client = createLeases({
      store: createStore(leader.url, ...followerUrls),
      ttlMs: 600_000,
      callTimeoutMs: 2_000,
    })
    const lease = await retry('a lease', () => client.acquire('held'))

    // The leader loses its peers while the lease is held. It must neither grant the free key nor report the held one.
    cluster.isolate(leader)
    const isolatedCalls = ['held', 'free'].flatMap((key) => [
      resultOrError(isolatedStore.acquire(makeRequest(key, 'x'), { timeoutMs: 2_000 })),
      resultOrError(isolatedStore.inspect(key, { timeoutMs: 2_000 })),
    ])
    for (const error of await Promise.all(isolatedCalls)) expect(error).toBeInstanceOf(StoreError)

    // The majority grants a free key, renews the existing lease, and refuses its key to another client.
    const granted = await retry('a grant', () => majorityStore.acquire(makeRequest('free', 'y')))
    expect(granted).toMatchObject({ is: 'granted' })
    await waitUntil(
      'a renewal',
      () =>
        lease.renew().then(
          () => true,
          () => false,
        ),
      60_000,
    )
    expect(lease.held).toBe(true)
    const refusal = await retry('a response from the majority', () => majorityStore.acquire(makeRequest('held', 'y')))
    expect(refusal).toMatchObject({ is: 'held', token: lease.token })

    // Once it has rejoined, the former leader knows of the majority's grant.
    cluster.heal()
    const result = await retry('a response from the former leader', () =>
      isolatedStore.acquire(makeRequest('free', 'x')),
    )
    expect(result).toMatchObject({ is: 'held', holder: 'y', token: granted.token })

    await lease.release()
    await client.close()
    await isolatedStore.close()
    await majorityStore.close()
  })

  it('after an acquire fails on an isolated follower, the store switches to an endpoint that grants it', async () => {
    const leader = await cluster.waitForLeader()
    const follower = cluster.nodes.find((node) => node !== leader)
    if (follower === undefined) throw new Error('no follower')
    const store = createStore(follower.url, ...cluster.urls.filter((url) => url !== follower.url))
    await useFirstEndpoint(store)

    // The store has chosen the follower before the partition, so its first acquire goes there and fails.
    cluster.isolate(follower)
    const error = await resultOrError(store.acquire(makeRequest('follower', 'a'), { timeoutMs: 1_000 }))
    expect(error).toBeInstanceOf(StoreError)
    expect(await retry('a grant', () => store.acquire(makeRequest('follower', 'a')))).toMatchObject({ is: 'granted' })

    cluster.heal()
    const followerStore = createStore(follower.url)
    const result = await retry('a response from the follower', () =>
      followerStore.acquire(makeRequest('follower', 'b')),
    )
    expect(result).toMatchObject({ is: 'held', holder: 'a' })

    await store.close()
    await followerStore.close()
  })

  it('when all members are isolated, acquires fail with an error and the holder stops at its deadline', async () => {
    const client = createLeases({ store: createStore(...cluster.urls) })
    const lease = await retry('a lease', () => client.acquire('lost', { ttlMs: 3_000 }))

    // No member has a majority, so the holder cannot renew. The partition lasts until its deadline has passed.
    cluster.isolate(...cluster.nodes)
    const acquires = cluster.urls.flatMap((url) =>
      ['lost', 'other'].map(async (key) => {
        const store = createStore(url)
        const error = await resultOrError(store.acquire(makeRequest(key, 'x'), { timeoutMs: 3_000 }))
        await store.close()
        return error
      }),
    )
    for (const error of await Promise.all(acquires)) expect(error).toBeInstanceOf(StoreError)
    await waitUntil('the loss of the lease', () => lease.signal.aborted, 30_000)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })

    cluster.heal()
    const nextLease = await retry('the next grant', () => client.acquire('lost', { waitMs: 20_000 }))
    expect(nextLease.token).toBeGreaterThan(lease.token)
    await nextLease.release()
    await client.close()
  })
})
