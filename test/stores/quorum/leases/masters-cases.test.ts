// Which real servers may be nodes of one quorum, and known failures of single-server locks, tried on five nodes.
import { Redis } from 'ioredis'
import { describe, expect, it } from 'vitest'
import {
  createLeases,
  InvalidArgumentError,
  type LeaseEvent,
  type LeaseStore,
  type WatchOptions,
} from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { RedisCluster, RedisServer, redisCli } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../../redis/clients.js'
import { acquireShortLease, HOUR_MS, makeAcquireRequest, makeGrant, uniqueName } from '../../redis/harness.js'
import { acquireOrThrow, LONG_TIMEOUTS, QuorumFixture, readClaims } from '../harness.js'

const quorums = QuorumFixture.forSuite(5)
const failure = <T>(asked: Promise<T>) =>
  asked.then(
    (answer) => answer as unknown,
    (error: unknown) => error,
  )

describe('nodes that are one server', () => {
  /** Expects an error that names both nodes, as soon as both have reported their server id. */
  async function expectRefused(store: LeaseStore, first: number, second: number): Promise<void> {
    const error = await waitUntil('the refusal', async () => {
      const answer = await failure(store.acquire(makeAcquireRequest(uniqueName(), 'a')))
      return answer instanceof InvalidArgumentError ? answer : undefined
    })
    expect(error).toMatchObject({ option: `stores[${second}]` })
    expect(String(error)).toContain(`not be the same server as stores[${first}]`)
  }

  it('one server under two names and two prefixes is refused', async () => {
    const [port = 0, other = 0] = quorums.masters.ports
    const clients = [
      new Redis({ host: '127.0.0.1', port }),
      new Redis({ port: other }),
      new Redis({ host: 'localhost', port }),
    ]
    const nodes = clients.map((client, i) => redisStore(client, { prefix: `p${i}:` }))
    await expectRefused(quorumStore(nodes), 0, 2)
    for (const client of clients) client.disconnect()
  })

  it('a primary together with its replica is refused', async () => {
    const [port = 0, other = 0] = quorums.masters.ports
    const replica = await RedisServer.start('--replicaof', '127.0.0.1', String(port))
    const clients = [port, other, replica.port].map((at) => new Redis({ port: at }))
    const [primary, , second] = clients.map((client) => redisStore(client))
    await waitUntil('the replica', async () => (await second?.serverId()) === (await primary?.serverId()))
    await expectRefused(quorumStore(clients.map((client) => redisStore(client))), 0, 2)
    for (const client of clients) client.disconnect()
    await replica.stop()
  })

  it('a Cluster that is listed twice is refused, with one client or two', async () => {
    const cluster = await RedisCluster.start()
    const [one, two] = [
      await getClientKind('ioredis 6').cluster(cluster),
      await getClientKind('node-redis 6').cluster(cluster),
    ]
    const [alone = 0] = quorums.masters.ports
    const client = new Redis({ port: alone })
    const master = () => redisStore(client)
    await expectRefused(quorumStore([redisStore(one.client), redisStore(one.client), master()]), 0, 1)
    await expectRefused(quorumStore([redisStore(one.client), master(), redisStore(two.client)]), 0, 2)
    await Promise.all([one.close(), two.close()])
    client.disconnect()
    await cluster.stop()
  })

  it('separate servers with different prefixes form a quorum', async () => {
    const clients = quorums.masters.ports.slice(0, 3).map((port) => new Redis({ port }))
    const nodes = () => clients.map((client, i) => redisStore(client, { prefix: `of ${i}:` }))
    const open = () => quorumStore(nodes(), { nodeTimeoutMs: 10_000 })
    const key = uniqueName()
    const token = await acquireOrThrow(open(), key, 'a')
    expect(await open().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
    expect(await open().release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
    for (const client of clients) client.disconnect()
  })
})

describe('with one node of five hung', () => {
  it('a release wakes a waiter that never polls', async () => {
    const [one, two] = [await quorums.connect(), await quorums.connect()]
    const key = uniqueName()
    const token = await acquireOrThrow(one.store, key, 'a')
    await waitUntil('the lease on all nodes', async () =>
      (await readClaims(one.nodes, key)).every((claim) => claim === 'a'),
    )
    // Counts the wake-ups that the quorum has taken from each node. The first one only confirms the subscription.
    const taken = two.nodes.map(() => 0)
    const counted = two.nodes.map((node, index) => ({
      ...node,
      async *watch(name: string, options: WatchOptions) {
        for await (const _ of node.watch?.(name, options) ?? []) {
          yield
          taken[index] = (taken[index] ?? 0) + 1
        }
      },
    }))
    two.proxies[3]?.hang()
    const store = quorumStore(counted, { closeStores: false })
    const wakeUps = store.watch?.(key, { claim: 'b', signal: new AbortController().signal })[Symbol.asyncIterator]()
    await wakeUps?.next()
    await waitUntil('four subscriptions', () => taken.filter((count) => count > 0).length === 4)
    await one.store.release(makeGrant(key, 'a', token))
    expect(await wakeUps?.next()).toMatchObject({ done: false })
    two.proxies[3]?.heal()
    await store.close()
  })

  it('renewals that race with releases report no loss, and leave no lease behind', async () => {
    const { store, proxies, nodes } = await quorums.connect()
    const events: LeaseEvent[] = []
    const leases = createLeases({
      ...LONG_TIMEOUTS,
      store,
      onEvent: (event) => void events.push(event),
    })
    await (await leases.acquire(uniqueName())).release()
    proxies[2]?.hang()
    for (const proxy of proxies.slice(3)) proxy.slow(15, 'toClient')
    const key = uniqueName()
    for (let round = 0; round < 20; round++) {
      const lease = await leases.acquire(key, { waitMs: 30_000 })
      const renewal = lease.renew().catch(() => {})
      if (round % 2 === 0) await realSleep(5)
      await lease.release()
      await renewal
    }
    expect(events.filter(({ type }) => type === 'lost')).toEqual([])
    for (const proxy of proxies) proxy.heal()
    await waitUntil('nothing kept', async () => (await readClaims(nodes, key)).every((claim) => claim === undefined))
    await leases.close()
  })
})

describe('of five masters', () => {
  it('a lease survives broken connections to a majority, and is renewed afterwards', async () => {
    const { store, proxies } = await quorums.connect()
    const leases = createLeases({ ...LONG_TIMEOUTS, store, renewEveryMs: 400 })
    const lease = await leases.acquire(uniqueName())
    for (let round = 0; round < 3; round++) {
      for (const proxy of proxies.slice(round, round + 3)) proxy.cut()
      await lease.renew().catch(() => {})
      await waitUntil('a renewal', () =>
        lease.renew().then(
          () => true,
          () => false,
        ),
      )
    }
    expect(lease.held).toBe(true)
    await lease.release()
    await leases.close()
  })

  it('a former holder cannot renew, release or shorten the next lease', async () => {
    const [one, two] = [await quorums.connect(), await quorums.connect()]
    const { key, token: first } = await acquireShortLease(one.store, 'a', 1_000)
    const second = await waitUntil('the next grant', () =>
      acquireOrThrow(two.store, key, uniqueName('b')).catch(() => undefined),
    )
    expect(second).toBeGreaterThan(first)
    const before = await two.store.inspect(key)
    const release = await one.store.release(makeGrant(key, 'a', first))
    expect(release).toMatchObject({ is: 'lost', reason: expect.stringMatching(/^(taken|expired)$/) })
    // Either answer is possible, since nodes that the next holder has not reached may still have the old lease.
    const [renewal] = await one.store.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }])
    expect(renewal).toMatchObject({ is: 'lost', reason: expect.stringMatching(/^(taken|released|expired)$/) })
    expect(await two.store.inspect(key)).toMatchObject({ claim: before?.claim, token: second, state: 'held' })
    expect((await two.store.inspect(key))?.remainingMs).toBeLessThanOrEqual(HOUR_MS) // not the two hours of the renewal
    const { key: expired, token } = await acquireShortLease(one.store, 'a', 1_000)
    await waitUntil('the expiry', async () => (await readClaims(one.nodes, expired)).every((claim) => !claim))
    expect(await one.store.release(makeGrant(expired, 'a', token))).toEqual({ is: 'lost', reason: 'expired' })
  })
})

describe('permanent errors', () => {
  /** A quorum of three. On the given number of nodes the user lacks a right. */
  async function withoutRight(count: number, right: string) {
    const ports = quorums.masters.ports.slice(0, 3)
    const connected = await Promise.all(
      ports.map(async (port, index) => {
        const user = uniqueName('user')
        const missing = index < count ? [right] : []
        await redisCli(port, 'acl', 'setuser', user, 'reset', 'on', '>pw', '~*', '&*', '+@all', ...missing)
        return getClientKind('ioredis 6').standalone(port, { username: user, password: 'pw' })
      }),
    )
    const store = quorumStore(
      connected.map(({ client }) => redisStore(client)),
      { nodeTimeoutMs: 20_000 },
    )
    return { store, close: () => Promise.all(connected.map(({ close }) => close())) }
  }

  // Without INFO a node does not say which server it is, and so has no vote.
  it.each(['-evalsha', '-info'])('a waiting caller fails at once when a majority lacks a right (%s)', async (right) => {
    const { store, close } = await withoutRight(2, right)
    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({
      permanent: true,
      message: expect.stringContaining('the ACL needs'),
    })
    const leases = createLeases({ ...LONG_TIMEOUTS, store, closeStore: true })
    const asked = leases.acquire(uniqueName(), { waitMs: Number.POSITIVE_INFINITY })
    await expect(asked).rejects.toMatchObject({ permanent: true })
    await leases.close()
    await close()
  })

  it('an error is not permanent when only a minority lacks a right', async () => {
    const { store, close } = await withoutRight(1, '-evalsha')
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    const port = quorums.masters.ports[2] ?? 0
    await redisCli(port, 'config', 'set', 'min-replicas-to-write', '1')
    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'b'))).rejects.toMatchObject({ permanent: false })
    await redisCli(port, 'config', 'set', 'min-replicas-to-write', '0')
    await acquireOrThrow(store, uniqueName(), 'c')
    await close()
  })
})
