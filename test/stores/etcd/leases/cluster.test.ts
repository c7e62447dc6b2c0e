// Leases in a cluster whose members die, hang, and return with old data.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { LeaseHeldError, StaleTokenError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdCluster, EtcdServer, etcdctl, waitUntil } from '../../../servers/etcd.js'
import { useFirstEndpoint } from '../first-endpoint.js'

describe('etcd, one member', () => {
  it('killed and started again with its data: the lease is held as before, and a waiter is woken by the release', async () => {
    const server = await EtcdServer.start([])
    const store = () => etcdStore({ endpoints: [server.url] })
    const [holder, waiter] = [1, 2].map(() => createLeases({ store: store(), ttlMs: 600_000 }))
    if (holder === undefined || waiter === undefined) throw new Error('no client')
    try {
      const lease = await holder.acquire('k')
      const waiting = waiter.acquire('k', { waitMs: 60_000 })
      await waitUntil('a queue entry', async () => (await store().inspect('k'))?.waiters.length === 1)
      await server.kill()
      await expect(holder.tryAcquire('other')).rejects.toBeInstanceOf(StoreError)
      await server.start()
      await waitUntil('a renewal', () =>
        lease.renew().then(
          () => true,
          () => false,
        ),
      )
      expect(await store().inspect('k')).toMatchObject({ state: 'held', token: lease.token })
      await lease.release()
      const next = await waiting
      expect(next.token).toBeGreaterThan(lease.token)
      await next.release()
      await holder.close()
      await waiter.close()
    } finally {
      await server.stop()
    }
  })
})

describe('etcd, three members', () => {
  let cluster: EtcdCluster
  beforeAll(async () => {
    cluster = await EtcdCluster.start()
  })
  afterAll(() => cluster?.stop())

  it('the leader is killed in mid-hold: the lease is kept, and no token falls; the member comes back with its old data', async () => {
    const store = etcdStore({ endpoints: cluster.urls })
    const client = createLeases({ store, ttlMs: 600_000, closeStore: false })
    const lease = await client.acquire('survives')
    const leader = await cluster.leader()
    await leader.kill()
    await waitUntil(
      'a renewal',
      () =>
        lease.renew().then(
          () => true,
          (error: unknown) => {
            if (!(error instanceof StoreError)) throw error
            return false
          },
        ),
      60_000,
    )
    expect(lease.held).toBe(true)
    const waiting = client.tryAcquire('survives')
    expect(await waiting).toBeNull()
    await leader.start()
    const back = etcdStore({ endpoints: [leader.url] }) // asked straight: it must not answer from old data
    const ask = (claim: string) =>
      back.acquire({ key: 'survives', claim, holder: 'h', ttlMs: 600_000 }, { timeoutMs: 30_000 })
    expect(await ask('b')).toMatchObject({
      is: 'held',
      token: lease.token,
    })
    // After a confirmed release, the member must know of it at once. An unconfirmed one may still be on its way.
    if ((await lease.release()).is === 'unknown')
      await waitUntil('the release', async () => (await back.inspect('survives'))?.state !== 'held')
    const next = await ask('c')
    expect(next).toMatchObject({ is: 'granted' })
    expect(next.token).toBeGreaterThan(lease.token)
    const fence = etcdFence({ endpoints: cluster.urls })
    await fence.put({ key: 'survives', token: next.token, claim: 'c', holder: 'h' }, 'register', 'new')
    await expect(fence.put(lease.grant, 'register', 'old')).rejects.toThrow(StaleTokenError)
    await client.close()
    await back.close()
    await store.close()
  })

  it('while a majority hangs, acquires fail as unreachable and the holder stops in time', async () => {
    const store = etcdStore({ endpoints: cluster.urls })
    const client = createLeases({ store, closeStore: false })
    const lease = await client.acquire('cut', { ttlMs: 3_000, waitMs: 30_000 })
    const leader = await cluster.leader()
    const others = cluster.nodes.filter((node) => node !== leader)
    for (const node of others) await node.freeze()
    try {
      const lone = etcdStore({ endpoints: [leader.url] })
      const error = await lone
        .acquire({ key: 'other', claim: 'x', holder: 'h', ttlMs: 5_000 }, { timeoutMs: 3_000 })
        .catch((thrown: unknown) => thrown)
      expect(error).toBeInstanceOf(StoreError)
      expect(error).not.toBeInstanceOf(LeaseHeldError)
      await waitUntil('the loss', () => lease.signal.aborted)
      expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    } finally {
      for (const node of others) node.thaw()
    }
    const next = await waitUntil(
      'the next grant',
      () => client.acquire('cut', { waitMs: 20_000 }).catch(() => undefined),
      60_000,
    )
    expect(next.token).toBeGreaterThan(lease.token)
    await next.release()
    await client.close()
    await store.close()
  })

  it('a minority that hangs costs one timeout, and none in a new process: the next endpoint answers', async () => {
    const leader = await cluster.leader()
    const hung = cluster.nodes.find((node) => node !== leader)
    if (hung === undefined) throw new Error('no follower')
    const store = etcdStore({ endpoints: [hung.url, ...cluster.urls.filter((url) => url !== hung.url)] })
    await useFirstEndpoint(store)
    await hung.freeze()
    try {
      const request = { key: 'minority', claim: 'a', holder: 'h', ttlMs: 600_000 }
      const first = await store.acquire(request, { timeoutMs: 500 }).catch((error: unknown) => error)
      expect(first).toMatchObject({ outcome: 'none' }) // the etcd lease was what it waited for
      expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
      expect(await store.release({ ...request, token: 1 })).toEqual({ is: 'released' })
      const endpoints = [hung.url, leader.url]
      const newcomer = etcdStore({ endpoints })
      expect(await newcomer.acquire({ ...request, claim: 'b' }, { timeoutMs: 20_000 })).toMatchObject({ is: 'granted' })
      await newcomer.close()
    } finally {
      hung.thaw()
    }
    await store.close()
  })

  const changes: readonly (readonly [string, (leader: EtcdServer) => Promise<() => Promise<void>>])[] = [
    [
      'is killed',
      async (leader) => {
        await leader.kill()
        return () => leader.start()
      },
    ],
    [
      'hands over',
      async (leader) => {
        const other = cluster.nodes.find((node) => node !== leader)
        await etcdctl(leader.url, 'move-leader', (await other?.id()) ?? '')
        return async () => {}
      },
    ],
  ]

  it.each(changes)('the leader %s while two clients wait: both are woken in queue order', async (name, change) => {
    const key = `waited for: ${name}`
    const leader = await cluster.leader()
    const others = cluster.nodes.filter((node) => node !== leader)
    const far = etcdStore({ endpoints: others.map(({ url }) => url) })
    const ask = (claim: string) => ({ key, claim, holder: claim, ttlMs: 3_600_000, queue: { pollMs: 60_000 } })
    const again = <Answer>(what: string, work: () => Promise<Answer>) =>
      waitUntil(what, () => work().catch(() => undefined), 60_000)
    await far.acquire(ask('a'))
    // One watches at the leader, one at another member.
    const waiting = [leader, ...others].slice(0, 2).map((node, i) => {
      const claim = i === 0 ? 'b' : 'c'
      const seen = { claim, wakeUps: 0, streams: 0, ending: new AbortController(), watching: Promise.resolve() }
      const store = etcdStore({
        endpoints: [node.url, ...cluster.urls.filter((url) => url !== node.url)],
        fetch: async (url, init) => {
          const response = await fetch(url, init)
          if (url.endsWith('/v3/watch')) seen.streams++
          return response
        },
      })
      return { seen, store }
    })
    for (const { seen, store } of waiting) {
      const { claim } = seen
      await useFirstEndpoint(store)
      expect(await store.acquire(ask(claim))).toMatchObject({ is: 'held' })
      seen.watching = (async () => {
        for await (const _ of store.watch(key, { claim, signal: seen.ending.signal })) seen.wakeUps++
      })()
      await waitUntil('the stream', () => seen.streams > 0)
    }
    const [b, c] = waiting
    if (b === undefined || c === undefined) throw new Error('no waiter')
    const restore = await change(leader)
    await waitUntil('another leader', async () => (await cluster.leader()) !== leader, 60_000)
    if (name === 'is killed') await waitUntil('a stream from another member', () => b.seen.streams > 1, 60_000)
    expect([b.seen.wakeUps, c.seen.wakeUps]).toEqual([0, 0])
    const grant = (claim: string) => ({ key, claim, holder: claim, token: 1 })
    await again('the release', () => far.release(grant('a')))
    await waitUntil('the first turn', () => b.seen.wakeUps > 0, 60_000)
    expect(await again('an answer', () => b.store.acquire(ask('b')))).toMatchObject({ is: 'granted' })
    expect(await again('an answer', () => c.store.acquire(ask('c')))).toMatchObject({ is: 'held', holder: 'b' })
    const before = c.seen.wakeUps
    await again('the release', () => b.store.release(grant('b')))
    await waitUntil('the second turn', () => c.seen.wakeUps > before, 60_000)
    expect(await again('an answer', () => c.store.acquire(ask('c')))).toMatchObject({ is: 'granted' })
    for (const { seen, store } of waiting) {
      seen.ending.abort()
      await seen.watching
      await store.close()
    }
    await far.close()
    await restore()
  })
})
