// @module-tag soak/topologies
// Leases in a Cluster and through Sentinel: a slot that moves while its leases are held, a failover during a hold, and
// a Cluster that is down. Several tests use a prefix in braces, a hash tag, to put all their keys in one slot.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { createDriver } from '../../../../src/stores/redis/driver/client.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import {
  FAILOVER_TEST_TIMEOUT_MS,
  isRedis6,
  RedisCluster,
  RedisReplication,
  RedisServer,
  redisCli,
  tryRedisCli,
} from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, type ConnectedClient, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, uniqueName, waitInQueue } from '../harness.js'
import { topologyClientKinds } from '../topology-kinds.js'

describe('in a Cluster', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start()
  })
  afterAll(() => cluster?.stop())

  describe.each(clientKinds)('$name', (kind) => {
    let connection: ConnectedClient
    let store: LeaseStore
    beforeAll(async () => {
      connection = await kind.cluster(cluster)
      store = redisStore(connection.client)
    })
    afterAll(async () => {
      await store?.close()
      await connection?.close()
    })

    it('a lease can be renewed while its slot moves, and afterwards its release wakes a waiter', async () => {
      const key = uniqueName()
      const firstToken = await acquireOrThrow(store, key, 'a')

      await cluster.moveSlot(hashSlot(`holdfast:${key}`), async () => {
        // The key is already on the new node, which does not own the slot yet. So the old node redirects with ASK.
        expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      })
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

      const waiter = await waitInQueue(connection.client, key, 'b')
      expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
      expect(await waiter.token).toBeGreaterThan(firstToken)
      await waiter.close()
    })

    it('the node that imports a slot creates no second token floor, which would make the migration fail', async () => {
      const prefix = `{${uniqueName()}}:`
      const slotStore = redisStore(connection.client, { prefix })
      const hasFloor = async (port: number) => (await redisCli(port, 'keys', `${prefix}?floor*`)) !== ''
      await acquireOrThrow(slotStore, 'before', 'a') // creates the floor on the old node

      // No key has moved yet, so the floor is still on the old node, while new keys go to the importing node.
      const acquireOnImportingNode = async () => {
        await acquireOrThrow(slotStore, 'during', 'a')

        // The script also writes the floor for a token that is less than 1 ms ahead of the clock. To get such a token,
        // give a key a token 20 ms ahead, and keep acquiring it while the clock catches up.
        for (let round = 0; round < 10; round++) {
          const aheadMs = Date.now() + 20
          for (let options: object = { tokenFloor: aheadMs * 1_000 }; Date.now() <= aheadMs; options = {}) {
            const claim = uniqueName()
            await acquireOrThrow(slotStore, 'ahead', claim, options)
            await slotStore.release(makeGrant('ahead', claim))
          }
        }

        const hasFloorByNode = await Promise.all(cluster.nodes.map(({ port }) => hasFloor(port)))
        expect(hasFloorByNode.filter(Boolean)).toHaveLength(1)
      }
      await cluster.moveSlot(hashSlot(prefix), acquireOnImportingNode, 0)

      await acquireOrThrow(slotStore, 'after', 'a')
      const newOwner = await cluster.findSlotOwner(hashSlot(prefix))
      expect(await hasFloor(newOwner.port)).toBe(true)
    })

    it('list includes a lease while its slot moves to another node', async () => {
      const prefix = `${uniqueName()}:`
      const prefixedStore = redisStore(connection.client, { prefix })
      await acquireOrThrow(prefixedStore, 'moving', 'a')

      const listedKeys: string[] = []
      await cluster.moveSlot(hashSlot(`${prefix}moving`), async () => {
        for await (const { key } of prefixedStore.list()) listedKeys.push(key)
      })

      expect(listedKeys).toEqual(['moving'])
    })

    it('in a Cluster, list transfers the names of neither free keys nor cache entries', async () => {
      const prefix = `${uniqueName()}:`
      const prefixedStore = redisStore(connection.client, { prefix })
      const readSentBytes = async () => {
        const statsByNode = await Promise.all(cluster.ports.map((port) => redisCli(port, 'info', 'stats')))
        return statsByNode.reduce((sum, stats) => sum + Number(/total_net_output_bytes:(\d+)/.exec(stats)?.[1]), 0)
      }

      // Each name is used for a free key and for a cache entry. The names take 60 kB, far more than other traffic.
      const longNames = Array.from({ length: 150 }, (_, i) => `${i}`.padEnd(400, 'x'))
      await Promise.all(['held', ...longNames].map((key) => acquireOrThrow(prefixedStore, key, 'a')))
      await Promise.all(longNames.map((key) => prefixedStore.release(makeGrant(key, 'a'))))
      await Promise.all(
        longNames.map((key) =>
          createDriver(connection.client).send(`${prefix}c:${key}`, ['set', `${prefix}c:${key}`, 'x']),
        ),
      )

      const bytesBefore = await readSentBytes()
      const listedKeys: string[] = []
      for await (const { key } of prefixedStore.list()) listedKeys.push(key)

      expect(listedKeys).toEqual(['held'])
      expect((await readSentBytes()) - bytesBefore).toBeLessThan(30_000)
      await prefixedStore.close()
    })

    it.each([
      ['none of the keys', 0],
      ['half of the keys', 4],
      ['all keys', 100],
    ])('when %s of a migrating slot have moved, every operation works on its leases', async (_, movedKeyCount) => {
      const prefix = `{${uniqueName()}}:`
      const slotStore = redisStore(connection.client, { prefix })
      const keys = Array.from({ length: 8 }, () => uniqueName())
      // Acquires with the same holder share a batch, whose keys may be on both nodes.
      const acquireAll = (claim: string) =>
        Promise.all(keys.map((key) => acquireOrThrow(slotStore, key, claim, { holder: 'me' })))
      const tokens = await acquireAll('a')
      const renewals = keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS }))

      const runEveryOperation = async () => {
        expect((await slotStore.renew(renewals)).map(({ is }) => is)).toEqual(renewals.map(() => 'renewed'))
        expect(await acquireAll('a')).toEqual(tokens) // a retry keeps its token
        for (const key of keys) {
          expect(await slotStore.inspect(key)).toMatchObject({ claim: 'a' })
          expect(await slotStore.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })
        }
        await acquireOrThrow(slotStore, uniqueName(), 'a') // a key that is on neither node yet

        // The first key is handed over twice.
        const firstKey = keys[0] ?? ''
        tokens[0] = await acquireOrThrow(slotStore, firstKey, 'c', { replaces: 'a' })
        tokens[0] = await acquireOrThrow(slotStore, firstKey, 'a2', { replaces: 'c' })
        renewals[0] = { key: firstKey, claim: 'a2', ttlMs: HOUR_MS }
        expect((await slotStore.renew(renewals)).map(({ is }) => is)).toEqual(renewals.map(() => 'renewed'))

        const listedKeys: string[] = []
        for await (const { key } of slotStore.list()) listedKeys.push(key)
        expect(listedKeys).toEqual(expect.arrayContaining(keys))

        // Frees all keys: by a withdrawal, a single release, a revocation, and concurrent releases.
        await slotStore.withdraw(firstKey, 'a2')
        expect(await slotStore.release(makeGrant(keys[1] ?? '', 'a'))).toEqual({ is: 'released' })
        await slotStore.revoke(keys[2] ?? '', { force: true })
        const releases = await Promise.all(keys.slice(3).map((key) => slotStore.release(makeGrant(key, 'a'))))
        expect(releases.map(({ is }) => is)).toEqual(releases.map(() => 'released'))
      }
      await cluster.moveSlot(hashSlot(prefix), runEveryOperation, movedKeyCount)

      const tokensAfterMove = await acquireAll('z')
      expect(tokensAfterMove.every((token, i) => token > (tokens[i] ?? 0))).toBe(true)
    })

    it('in a Cluster, 210 keys, some with braces, can be acquired, renewed and released concurrently', async () => {
      const unusualNames = ['{', '}', '{}', '{a}b', '}{', '{{x}}y', 'a{b}c{d}', 'ä{ö}', ' ', '{ }']
      const keys = [...unusualNames, ...Array.from({ length: 200 }, () => uniqueName())].map(
        (name) => `${uniqueName()}/${name}`,
      )

      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, `claim of ${key}`)))
      expect(tokens.every(Number.isSafeInteger)).toBe(true)

      const renewals = await store.renew(keys.map((key) => ({ key, claim: `claim of ${key}`, ttlMs: HOUR_MS })))
      expect(renewals.every(({ is }) => is === 'renewed')).toBe(true)

      const releases = await Promise.all(keys.map((key) => store.release(makeGrant(key, `claim of ${key}`))))
      expect(releases.every(({ is }) => is === 'released')).toBe(true)
    })

    it('acquires work after SCRIPT FLUSH on one shard', async () => {
      for (const port of cluster.ports) {
        await redisCli(port, 'script', 'flush')
        await Promise.all(Array.from({ length: 10 }, () => acquireOrThrow(store, uniqueName(), 'a')))
      }
    })
  })

  it('with a hash tag in the prefix, 256 renewals in a Cluster take two script calls', async () => {
    const { client, close } = await getClientKind('ioredis 6').cluster(cluster)
    const store = redisStore(client, { prefix: '{billing}:' })
    const keys = Array.from({ length: 256 }, () => uniqueName()) // two full batches
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const { port } = await cluster.findSlotOwner(hashSlot('{billing}:'))
    await redisCli(port, 'config', 'resetstat')

    await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: 2 * HOUR_MS })))

    expect(await redisCli(port, 'info', 'commandstats')).toContain('cmdstat_evalsha:calls=2,')
    await store.close()
    await close()
  })

  it('a standalone client that acquires a key of another node is told to use a Cluster client', async () => {
    const key = uniqueName()
    const owner = await cluster.findSlotOwner(hashSlot(`holdfast:${key}`))
    const client = new Redis({ port: cluster.ports.find((port) => port !== owner.port) ?? 0 })

    await expect(redisStore(client).acquire(makeAcquireRequest(key, 'a'))).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('this client talks to one node of a Cluster, use new Cluster(...)'),
    })

    client.disconnect()
  })
})

describe.concurrent('a Cluster with replicas', { timeout: FAILOVER_TEST_TIMEOUT_MS }, () => {
  /**
   * Acquires a lease, and queues a waiter for it. Once the record has been replicated, kills the primary of its shard,
   * and waits until the replica has taken over.
   */
  async function failOverDuringHold(kind: ClientKind, ttlMs: number) {
    const cluster = await RedisCluster.start({ replicas: true })
    const { client, close } = await kind.cluster(cluster)
    const store = redisStore(client)
    const leases = createLeases({ store })
    const key = uniqueName()
    const redisKey = `holdfast:${key}`
    const { node: primary, replica } = await cluster.findShard(hashSlot(redisKey))

    const lease = await leases.acquire(key, { ttlMs, renewEveryMs: 200 })
    const waiter = await waitInQueue(client, key, 'b')
    await waitUntil(
      'the record on the replica',
      async () => (await readFromReplica(replica, 'exists', redisKey)) === '1',
    )
    await primary.kill()
    await cluster.failOverTo(replica)

    const cleanUp = async () => {
      await waiter.close()
      await leases.close({ drainMs: 0 }).catch(() => {})
      await close()
      await cluster.stop()
    }
    return { lease, waiter, replica, servers: [...cluster.nodes, ...cluster.replicas], redisKey, store, cleanUp }
  }

  /** Without `readOnly`, a replica in a Cluster would redirect the command to its primary. */
  const readFromReplica = async ({ port }: RedisServer, ...command: string[]) => {
    const client = new Redis({ port, readOnly: true })
    const reply = String(await client.call(...(command as [string, ...string[]])))
    client.disconnect()
    return reply
  }

  it.each(topologyClientKinds.filter(({ name }) => name !== 'node-redis 5'))(
    'when a replica takes over a shard, its leases are kept, and a release wakes the waiter: $name',
    async (kind) => {
      const { lease, waiter, replica, servers, redisKey, cleanUp } = await failOverDuringHold(kind, HOUR_MS)

      // Only a renewal makes the remaining time grow.
      let previousMs = Number.POSITIVE_INFINITY
      await waitUntil('a renewal on the new primary', () => {
        const { remainingMs } = lease
        const isRenewed = remainingMs > previousMs
        previousMs = remainingMs
        return isRenewed
      })
      expect(lease.held).toBe(true)

      // Redis 6 has no sharded Pub/Sub, so there a subscription on any node receives the message.
      const [nodes, subcommand] = (await isRedis6()) ? [servers, 'channels'] : [[replica], 'shardchannels']
      // node-redis moves a subscription without emitting an event. A waiter would notice a release before that move
      // only at its next poll (G8 in docs/guarantees.md), and this waiter never polls.
      await waitUntil('the subscription on the new primary', async () =>
        (await Promise.all(nodes.map(({ port }) => tryRedisCli(port, 'pubsub', subcommand)))).join().includes(redisKey),
      )
      await lease.release()
      expect(await waiter.token).toBeGreaterThan(lease.token)

      await cleanUp()
    },
  )

  it('node-redis 5 does not find a promoted replica, so a lease on that shard is lost at its deadline', async () => {
    const { lease, store, cleanUp } = await failOverDuringHold(getClientKind('node-redis 5'), 10_000)

    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })

    const otherLeases = createLeases({ store, closeStore: false })
    await expect(otherLeases.tryAcquire(lease.key)).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })

    await cleanUp()
  })
})

describe('a Cluster with a shard down', () => {
  it('CLUSTERDOWN fails an acquire with outcome none, and the error points to CLUSTER INFO', async () => {
    // No slots are assigned to this node, so it replies with CLUSTERDOWN.
    const server = await RedisServer.start('--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf')
    const client = new Redis({ port: server.port })

    await expect(redisStore(client).acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('CLUSTER INFO'),
    })

    client.disconnect()
    await server.stop()
  })
})

describe('through Sentinel', { timeout: FAILOVER_TEST_TIMEOUT_MS }, () => {
  it.concurrent.each(topologyClientKinds)(
    'a lease survives a failover through Sentinel, and its release wakes the waiter: $name',
    async (kind) => {
      const replication = await RedisReplication.start()
      const connection = await kind.sentinel(replication)
      const store = redisStore(connection.client)
      const leases = createLeases({ store })
      const key = uniqueName()
      const lease = await leases.acquire(key, { ttlMs: HOUR_MS, renewEveryMs: 200 })
      const waiter = await waitInQueue(connection.client, key, 'b')

      // Replication is asynchronous, so the primary is killed only after the replica has the record.
      const [primary, replica] = replication.servers as [RedisServer, RedisServer]
      await waitUntil(
        'the record on the replica',
        async () => (await redisCli(replica.port, 'exists', `holdfast:${key}`)) === '1',
      )
      await primary.kill()
      await replication.failOverTo(replica)

      // Only a renewal makes the remaining time grow.
      let lowestMs = Number.POSITIVE_INFINITY
      await waitUntil('a renewal on the new primary', async () => {
        const remainingMs = (await store.inspect(key).catch(() => null))?.remainingMs ?? lowestMs
        lowestMs = Math.min(lowestMs, remainingMs)
        return remainingMs > lowestMs
      })
      expect(lease.held).toBe(true)

      await lease.release()
      expect(await waiter.token).toBeGreaterThan(lease.token)

      await waiter.close()
      await leases.close()
      await connection.close()
      await replication.stop()
    },
  )

  it('if a replica that missed the grant is promoted, the lease is lost, and the next token is higher', async () => {
    const primary = await RedisServer.start()
    const replica = await RedisServer.startReplicaOf(primary)
    const primaryClient = new Redis({ port: primary.port })

    // The test promotes the replica itself, before the grant, so that the grant is never replicated.
    await redisCli(replica.port, 'replicaof', 'no', 'one')
    const firstToken = await acquireOrThrow(redisStore(primaryClient), 'a', 'a')

    const promotedClient = new Redis({ port: replica.port })
    const promotedStore = redisStore(promotedClient)
    expect(await promotedStore.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).toEqual([
      { is: 'lost', reason: 'expired' },
    ])
    expect(await acquireOrThrow(promotedStore, 'a', 'b')).toBeGreaterThan(firstToken)

    primaryClient.disconnect()
    promotedClient.disconnect()
    await Promise.all([primary.stop(), replica.stop()])
  })
})
