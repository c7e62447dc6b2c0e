// Quorums on real Redis masters: which servers may be nodes together, known failures of single-server locks, and users
// with missing privileges.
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

const fixture = QuorumFixture.forSuite(5)

describe('nodes that are the same server', () => {
  /** Expects an error that names both nodes, as soon as both have reported their server id. */
  async function expectDuplicateError(store: LeaseStore, originalIndex: number, duplicateIndex: number): Promise<void> {
    const error = await waitUntil('an InvalidArgumentError', async () => {
      const answer = await store.acquire(makeAcquireRequest(uniqueName(), 'a')).catch((thrown: unknown) => thrown)
      return answer instanceof InvalidArgumentError ? answer : undefined
    })

    expect(error).toMatchObject({ option: `stores[${duplicateIndex}]` })
    expect(String(error)).toContain(`not be the same server as stores[${originalIndex}]`)
  }

  it('a quorum rejects one server under two host names and two prefixes', async () => {
    const [port = 0, otherPort = 0] = fixture.masters.ports
    const clients = [
      new Redis({ host: '127.0.0.1', port }),
      new Redis({ port: otherPort }),
      new Redis({ host: 'localhost', port }),
    ]
    const nodes = clients.map((client, i) => redisStore(client, { prefix: `p${i}:` }))

    await expectDuplicateError(quorumStore(nodes), 0, 2)

    for (const client of clients) client.disconnect()
  })

  it('a quorum rejects a primary together with its replica', async () => {
    const [primaryPort = 0, otherPort = 0] = fixture.masters.ports
    const replica = await RedisServer.start('--replicaof', '127.0.0.1', String(primaryPort))
    const clients = [primaryPort, otherPort, replica.port].map((port) => new Redis({ port }))
    const [primaryStore, , replicaStore] = clients.map((client) => redisStore(client))
    await waitUntil(
      "the replica to report its primary's id",
      async () => (await replicaStore?.serverId()) === (await primaryStore?.serverId()),
    )

    await expectDuplicateError(quorumStore(clients.map((client) => redisStore(client))), 0, 2)

    for (const client of clients) client.disconnect()
    await replica.stop()
  })

  it('a quorum rejects a Cluster that is listed twice, whether through one client or two', async () => {
    const cluster = await RedisCluster.start()
    const ioredis = await getClientKind('ioredis 6').cluster(cluster)
    const nodeRedis = await getClientKind('node-redis 6').cluster(cluster)
    const [standalonePort = 0] = fixture.masters.ports
    const standalone = new Redis({ port: standalonePort })

    const sameClientTwice = [redisStore(ioredis.client), redisStore(ioredis.client), redisStore(standalone)]
    await expectDuplicateError(quorumStore(sameClientTwice), 0, 1)

    const differentClients = [redisStore(ioredis.client), redisStore(standalone), redisStore(nodeRedis.client)]
    await expectDuplicateError(quorumStore(differentClients), 0, 2)

    await Promise.all([ioredis.close(), nodeRedis.close()])
    standalone.disconnect()
    await cluster.stop()
  })

  it('separate servers with different prefixes form a quorum', async () => {
    const clients = fixture.masters.ports.slice(0, 3).map((port) => new Redis({ port }))
    const createNodes = () => clients.map((client, i) => redisStore(client, { prefix: `of ${i}:` }))
    const createQuorum = () => quorumStore(createNodes(), { nodeTimeoutMs: 10_000 })
    const key = uniqueName()

    const token = await acquireOrThrow(createQuorum(), key, 'a')

    expect(await createQuorum().acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
    expect(await createQuorum().release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
    for (const client of clients) client.disconnect()
  })
})

describe('one hung node of five', () => {
  it('a release wakes a waiter that never polls, although one of its nodes hangs', async () => {
    const holder = await fixture.connect()
    const waiter = await fixture.connect()
    const key = uniqueName()
    const token = await acquireOrThrow(holder.store, key, 'a')
    await waitUntil('the lease on all nodes', async () =>
      (await readClaims(holder.nodes, key)).every((claim) => claim === 'a'),
    )

    // Counts the wake-ups that the quorum has taken from each node. The first one only confirms the subscription.
    const wakeUpCounts = waiter.nodes.map(() => 0)
    const countingNodes = waiter.nodes.map((node, index) => ({
      ...node,
      async *watch(watchedKey: string, options: WatchOptions) {
        for await (const _ of node.watch?.(watchedKey, options) ?? []) {
          yield
          wakeUpCounts[index] = (wakeUpCounts[index] ?? 0) + 1
        }
      },
    }))
    waiter.proxies[3]?.hang()
    const store = quorumStore(countingNodes, { closeStores: false })
    const wakeUps = store.watch?.(key, { claim: 'b', signal: new AbortController().signal })[Symbol.asyncIterator]()
    await wakeUps?.next()
    await waitUntil('four subscriptions', () => wakeUpCounts.filter((count) => count > 0).length === 4)

    await holder.store.release(makeGrant(key, 'a', token))

    expect(await wakeUps?.next()).toMatchObject({ done: false })
    waiter.proxies[3]?.heal()
    await store.close()
  })

  it('with a hung node, renewals that race with releases report no loss, and leave no lease behind', async () => {
    const { store, proxies, nodes } = await fixture.connect()
    const events: LeaseEvent[] = []
    const leases = createLeases({
      ...LONG_TIMEOUTS,
      store,
      onEvent: (event) => void events.push(event),
    })
    await (await leases.acquire(uniqueName())).release()
    // Every majority needs node 3 or 4, so a renewal takes at least 15 ms.
    proxies[2]?.hang()
    for (const proxy of proxies.slice(3)) proxy.slow(15, 'toClient')
    const key = uniqueName()

    // Each release starts while a renewal is in flight: either immediately or after 5 ms.
    for (let round = 0; round < 20; round++) {
      const lease = await leases.acquire(key, { waitMs: 30_000 })
      const renewal = lease.renew().catch(() => {})
      if (round % 2 === 0) await realSleep(5)
      await lease.release()
      await renewal
    }

    expect(events.filter(({ type }) => type === 'lost')).toEqual([])
    for (const proxy of proxies) proxy.heal()
    await waitUntil('the key to be free on every node', async () =>
      (await readClaims(nodes, key)).every((claim) => claim === undefined),
    )
    await leases.close()
  })
})

describe('leases on five masters', () => {
  it('a lease survives reset connections to a majority, and is renewed afterwards', async () => {
    const { store, proxies } = await fixture.connect()
    const leases = createLeases({ ...LONG_TIMEOUTS, store, renewEveryMs: 400 })
    const lease = await leases.acquire(uniqueName())

    // Each round resets the connections to a different majority.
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
    const formerHolder = await fixture.connect()
    const nextHolder = await fixture.connect()
    const { key, token: formerToken } = await acquireShortLease(formerHolder.store, 'a', 1_000)
    const nextToken = await waitUntil('the next grant', () =>
      acquireOrThrow(nextHolder.store, key, uniqueName('b')).catch(() => undefined),
    )
    expect(nextToken).toBeGreaterThan(formerToken)
    const nextRecord = await nextHolder.store.inspect(key)

    // Several reasons are possible, since nodes that the next holder has not reached may still have the old lease.
    const release = await formerHolder.store.release(makeGrant(key, 'a', formerToken))
    expect(release).toMatchObject({ is: 'lost', reason: expect.stringMatching(/^(taken|expired)$/) })
    const [renewal] = await formerHolder.store.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }])
    expect(renewal).toMatchObject({ is: 'lost', reason: expect.stringMatching(/^(taken|released|expired)$/) })

    // The next lease still has its own hour, and not the two hours of the renewal.
    expect(await nextHolder.store.inspect(key)).toMatchObject({
      claim: nextRecord?.claim,
      token: nextToken,
      state: 'held',
    })
    const remainingMs = (await nextHolder.store.inspect(key))?.remainingMs
    expect(remainingMs).toBeLessThanOrEqual(HOUR_MS)
    expect(remainingMs).toBeGreaterThan(HOUR_MS / 2)
  })

  it('the release of a lease that has expired on every node reports it as expired', async () => {
    const { store, nodes } = await fixture.connect()
    const { key, token } = await acquireShortLease(store, 'a', 1_000)
    await waitUntil('the expiry', async () => (await readClaims(nodes, key)).every((claim) => !claim))

    expect(await store.release(makeGrant(key, 'a', token))).toEqual({ is: 'lost', reason: 'expired' })
  })
})

describe('permanent errors', () => {
  /** Connects a quorum of three. On its first `restrictedCount` nodes, the user has an ACL rule such as `-info`. */
  async function connectWithAclRule(restrictedCount: number, aclRule: string) {
    const ports = fixture.masters.ports.slice(0, 3)
    const connected = await Promise.all(
      ports.map(async (port, index) => {
        const user = uniqueName('user')
        const restrictions = index < restrictedCount ? [aclRule] : []
        await redisCli(port, 'acl', 'setuser', user, 'reset', 'on', '>pw', '~*', '&*', '+@all', ...restrictions)
        return getClientKind('ioredis 6').standalone(port, { username: user, password: 'pw' })
      }),
    )

    const store = quorumStore(
      connected.map(({ client }) => redisStore(client)),
      { nodeTimeoutMs: 20_000 },
    )
    return { store, close: () => Promise.all(connected.map(({ close }) => close())) }
  }

  // Without INFO, a node cannot report its server id, and so has no vote.
  it.each(['-evalsha', '-info'])(
    'with the ACL rule %s on a majority, an acquire fails instead of waiting',
    async (aclRule) => {
      const { store, close } = await connectWithAclRule(2, aclRule)

      await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({
        permanent: true,
        message: expect.stringContaining('the ACL needs'),
      })

      const leases = createLeases({ ...LONG_TIMEOUTS, store, closeStore: true })
      const acquiring = leases.acquire(uniqueName(), { waitMs: Number.POSITIVE_INFINITY })
      await expect(acquiring).rejects.toMatchObject({ permanent: true })

      await leases.close()
      await close()
    },
  )

  it('an error is not permanent when a privilege is missing on only a minority of the nodes', async () => {
    const { store, close } = await connectWithAclRule(1, '-evalsha')
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')

    // Node 2 has no replica, so this setting makes it reject writes. Only node 1 can then vote.
    const port = fixture.masters.ports[2] ?? 0
    await redisCli(port, 'config', 'set', 'min-replicas-to-write', '1')
    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'b'))).rejects.toMatchObject({ permanent: false })

    await redisCli(port, 'config', 'set', 'min-replicas-to-write', '0')
    await acquireOrThrow(store, uniqueName(), 'c')
    await close()
  })
})
