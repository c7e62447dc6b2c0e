// Faults of several servers: a failover during a hold, a slot that moves while its leases are held, a shard that is
// down.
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
    let connected: ConnectedClient
    let store: LeaseStore
    beforeAll(async () => {
      connected = await kind.cluster(cluster)
      store = redisStore(connected.client)
    })
    afterAll(async () => {
      await store?.close()
      await connected?.close()
    })

    it('a lease can be renewed, waited for and released while its slot moves to another node', async () => {
      const key = uniqueName()
      const first = await acquireOrThrow(store, key, 'a')
      await cluster.moveSlot(hashSlot(`holdfast:${key}`), async () => {
        // The key is on the other node already, which does not own the slot yet: ASK.
        expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      })
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      const waiter = await waitInQueue(connected.client, key, 'b')
      expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
      expect(await waiter.token).toBeGreaterThan(first)
      await waiter.close()
    })

    it('the node that imports a slot creates no second token floor, which would make the migration fail', async () => {
      const prefix = `{${uniqueName()}}:`
      const own = redisStore(connected.client, { prefix })
      const hasFloor = async (port: number) => (await redisCli(port, 'keys', `${prefix}?floor*`)) !== ''
      await acquireOrThrow(own, 'before', 'a')
      const acquireOnTarget = async () => {
        await acquireOrThrow(own, 'during', 'a')
        // A token raises the floor when it is less than a ms ahead of the clock. So let the clock catch up with a key.
        for (let round = 0; round < 10; round++) {
          const aheadMs = Date.now() + 20
          for (let options: object = { tokenFloor: aheadMs * 1_000 }; Date.now() <= aheadMs; options = {}) {
            const claim = uniqueName()
            await acquireOrThrow(own, 'ahead', claim, options)
            await own.release(makeGrant('ahead', claim))
          }
        }
        expect((await Promise.all(cluster.nodes.map(({ port }) => hasFloor(port)))).filter(Boolean)).toHaveLength(1)
      }
      await cluster.moveSlot(hashSlot(prefix), acquireOnTarget, 0)
      await acquireOrThrow(own, 'after', 'a')
      expect(await hasFloor((await cluster.findSlotOwner(hashSlot(prefix))).port)).toBe(true)
    })

    it('a listing shows a lease while its slot moves to another node', async () => {
      const prefix = `${uniqueName()}:`
      const own = redisStore(connected.client, { prefix })
      await acquireOrThrow(own, 'moving', 'a')
      const listed: string[] = []
      await cluster.moveSlot(hashSlot(`${prefix}moving`), async () => {
        for await (const { key } of own.list()) listed.push(key)
      })
      expect(listed).toEqual(['moving'])
    })

    it('a listing transfers neither the names of free keys nor those of cache entries', async () => {
      const prefix = `${uniqueName()}:`
      const own = redisStore(connected.client, { prefix })
      // Other traffic of the Cluster is far below the 60 kB of these names.
      const names = Array.from({ length: 150 }, (_, i) => `${i}`.padEnd(400, 'x'))
      await Promise.all(['held', ...names].map((key) => acquireOrThrow(own, key, 'a')))
      await Promise.all(names.map((key) => own.release(makeGrant(key, 'a'))))
      await Promise.all(
        names.map((key) => createDriver(connected.client).send(`${prefix}c:${key}`, ['set', `${prefix}c:${key}`, 'x'])),
      )
      const sentBytes = async () => {
        const texts = await Promise.all(cluster.ports.map((port) => redisCli(port, 'info', 'stats')))
        return texts.reduce((sum, text) => sum + Number(/total_net_output_bytes:(\d+)/.exec(text)?.[1]), 0)
      }
      const [before, listed] = [await sentBytes(), [] as string[]]
      for await (const { key } of own.list()) listed.push(key)
      expect(listed).toEqual(['held'])
      expect((await sentBytes()) - before).toBeLessThan(30_000)
      await own.close()
    })

    it.each([
      ['none of the keys', 0],
      ['half of the keys', 4],
      ['all keys', 100],
    ])('when %s of a slot have moved, every operation works on every lease in it', async (_, moved) => {
      const prefix = `{${uniqueName()}}:`
      const together = redisStore(connected.client, { prefix })
      const keys = Array.from({ length: 8 }, () => uniqueName())
      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(together, key, 'a', { holder: 'me' })))
      const all = keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS }))
      const operations = async () => {
        expect((await together.renew(all)).map(({ is }) => is)).toEqual(all.map(() => 'renewed'))
        const again = await Promise.all(keys.map((key) => acquireOrThrow(together, key, 'a', { holder: 'me' })))
        expect(again).toEqual(tokens)
        for (const key of keys) {
          expect(await together.inspect(key)).toMatchObject({ claim: 'a' })
          expect(await together.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ because: 'held' })
        }
        await acquireOrThrow(together, uniqueName(), 'a') // of a key that is not there yet
        const first = keys[0] ?? ''
        tokens[0] = await acquireOrThrow(together, first, 'c', { replaces: 'a' })
        tokens[0] = await acquireOrThrow(together, first, 'a2', { replaces: 'c' })
        all[0] = { key: first, claim: 'a2', ttlMs: HOUR_MS }
        expect((await together.renew(all)).map(({ is }) => is)).toEqual(all.map(() => 'renewed'))
        const listed: string[] = []
        for await (const { key } of together.list()) listed.push(key)
        expect(listed).toEqual(expect.arrayContaining(keys))
        await together.withdraw(first, 'a2')
        expect(await together.release(makeGrant(keys[1] ?? '', 'a'))).toEqual({ is: 'released' })
        await together.revoke(keys[2] ?? '', { force: true })
        const released = await Promise.all(keys.slice(3).map((key) => together.release(makeGrant(key, 'a'))))
        expect(released.map(({ is }) => is)).toEqual(released.map(() => 'released'))
      }
      await cluster.moveSlot(hashSlot(prefix), operations, moved)
      const after = await Promise.all(keys.map((key) => acquireOrThrow(together, key, 'z', { holder: 'me' })))
      expect(after.every((token, i) => token > (tokens[i] ?? 0))).toBe(true)
    })

    it('in a Cluster 210 leases with any names are acquired, renewed and released together', async () => {
      const names = ['{', '}', '{}', '{a}b', '}{', '{{x}}y', 'a{b}c{d}', 'ä{ö}', ' ', '{ }']
      const keys = [...names, ...Array.from({ length: 200 }, () => uniqueName())].map(
        (name) => `${uniqueName()}/${name}`,
      )
      const tokens = await Promise.all(keys.map((key) => acquireOrThrow(store, key, `claim of ${key}`)))
      expect(tokens.every(Number.isSafeInteger)).toBe(true)
      const outcomes = await store.renew(keys.map((key) => ({ key, claim: `claim of ${key}`, ttlMs: HOUR_MS })))
      expect(outcomes.every(({ is }) => is === 'renewed')).toBe(true)
      const released = await Promise.all(keys.map((key) => store.release(makeGrant(key, `claim of ${key}`))))
      expect(released.every(({ is }) => is === 'released')).toBe(true)
    })

    it('acquires work after SCRIPT FLUSH on one shard', async () => {
      for (const port of cluster.ports) {
        await redisCli(port, 'script', 'flush')
        await Promise.all(Array.from({ length: 10 }, () => acquireOrThrow(store, uniqueName(), 'a')))
      }
    })
  })

  it('with a prefix that has a part in braces, 256 renewals in a Cluster take two commands', async () => {
    const { client, close } = await getClientKind('ioredis 6').cluster(cluster)
    const store = redisStore(client, { prefix: '{billing}:' })
    const keys = Array.from({ length: 256 }, () => uniqueName())
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const { port } = await cluster.findSlotOwner(hashSlot('{billing}:'))
    await redisCli(port, 'config', 'resetstat')
    await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: 2 * HOUR_MS })))
    expect(await redisCli(port, 'info', 'commandstats')).toContain('cmdstat_evalsha:calls=2,')
    await store.close()
    await close()
  })

  it('a client of one node gets an error that names Cluster clients, for a key on another node', async () => {
    const key = uniqueName()
    const owner = await cluster.findSlotOwner(hashSlot(`holdfast:${key}`))
    const client = new Redis({ port: cluster.ports.find((port) => port !== owner.port) ?? 0 })
    await expect(redisStore(client).acquire(makeAcquireRequest(key, 'a'))).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('this client talks to one node of a Cluster'),
    })
    client.disconnect()
  })
})

describe.concurrent('a Cluster with replicas', { timeout: FAILOVER_TEST_TIMEOUT_MS }, () => {
  /** A lease with a waiter in the queue. The master of its shard is killed, and a replica takes over. */
  async function takenOver(kind: ClientKind, ttlMs: number) {
    const cluster = await RedisCluster.start({ replicas: true })
    const { client, close } = await kind.cluster(cluster)
    const store = redisStore(client)
    const holds = createLeases({ store })
    const key = uniqueName()
    const full = `holdfast:${key}`
    const { node, replica } = await cluster.findShard(hashSlot(full))
    const lease = await holds.acquire(key, { ttlMs, renewEveryMs: 200 })
    const waiter = await waitInQueue(client, key, 'b')
    await waitUntil('the record on the replica', async () => (await readOf(replica, 'exists', full)) === '1')
    await node.kill()
    await cluster.failOverTo(replica)
    const end = async () => {
      await waiter.close()
      await holds.close({ drainMs: 0 }).catch(() => {})
      await close()
      await cluster.stop()
    }
    return { lease, waiter, replica, servers: [...cluster.nodes, ...cluster.replicas], full, store, end }
  }

  /** Reads from a replica. */
  const readOf = async ({ port }: RedisServer, ...command: string[]) => {
    const client = new Redis({ port, readOnly: true })
    const answer = String(await client.call(...(command as [string, ...string[]])))
    client.disconnect()
    return answer
  }

  it.each(topologyClientKinds.filter(({ name }) => name !== 'node-redis 5'))(
    'when a replica takes over a shard, its leases are kept, and a release wakes the waiter: $name',
    async (kind) => {
      const { lease, waiter, replica, servers, full, end } = await takenOver(kind, HOUR_MS)
      let before = Number.POSITIVE_INFINITY
      await waitUntil('a renewal on the new master', () => {
        const left = lease.remainingMs
        const isRenewed = left > before
        before = left
        return isRenewed
      })
      expect(lease.held).toBe(true)
      // Without sharded Pub/Sub, a subscription on any node receives the message.
      const [nodes, channels] = (await isRedis6()) ? [servers, 'channels'] : [[replica], 'shardchannels']
      // node-redis moves a subscription without an event. A release before that costs a waiter one poll (G8).
      await waitUntil('the subscription on the new master', async () =>
        (await Promise.all(nodes.map(({ port }) => tryRedisCli(port, 'pubsub', channels)))).join().includes(full),
      )
      await lease.release()
      expect(await waiter.token).toBeGreaterThan(lease.token)
      await end()
    },
  )

  it('node-redis 5 does not find a replica that took over: leases of its shard end at their deadline', async () => {
    const { lease, store, end } = await takenOver(getClientKind('node-redis 5'), 10_000)
    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    const others = createLeases({ store, closeStore: false })
    await expect(others.tryAcquire(lease.key)).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    await end()
  })
})

describe('a Cluster with a shard down', () => {
  it('CLUSTERDOWN becomes a StoreError with outcome none', async () => {
    const alone = await RedisServer.start('--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf')
    const client = new Redis({ port: alone.port })
    await expect(redisStore(client).acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('CLUSTER INFO'),
    })
    client.disconnect()
    await alone.stop()
  })
})

describe('through Sentinel', { timeout: FAILOVER_TEST_TIMEOUT_MS }, () => {
  it.concurrent.each(topologyClientKinds)(
    'a failover through Sentinel keeps a lease, and its release wakes the waiter: $name',
    async (kind) => {
      const replication = await RedisReplication.start()
      const connected = await kind.sentinel(replication)
      const store = redisStore(connected.client)
      const leases = createLeases({ store })
      const key = uniqueName()
      const lease = await leases.acquire(key, { ttlMs: HOUR_MS, renewEveryMs: 200 })
      const waiter = await waitInQueue(connected.client, key, 'b')
      const [primary, replica] = replication.servers as [RedisServer, RedisServer]
      await waitUntil(
        'the record on the replica',
        async () => (await redisCli(replica.port, 'exists', `holdfast:${key}`)) === '1',
      )
      await primary.kill()
      await replication.failOverTo(replica)
      // Only a renewal makes the remaining time grow.
      let leastMs = Number.POSITIVE_INFINITY
      await waitUntil('a renewal on the new primary', async () => {
        const remainingMs = (await store.inspect(key).catch(() => null))?.remainingMs ?? leastMs
        leastMs = Math.min(leastMs, remainingMs)
        return remainingMs > leastMs
      })
      expect(lease.held).toBe(true)
      await lease.release()
      expect(await waiter.token).toBeGreaterThan(lease.token)
      await waiter.close()
      await leases.close()
      await connected.close()
      await replication.stop()
    },
  )

  it('after a failover to a replica that lacks the grant, the holder learns of its loss, and the next token is bigger', async () => {
    const primary = await RedisServer.start()
    const replica = await RedisServer.startReplicaOf(primary)
    const client = new Redis({ port: primary.port })
    await redisCli(replica.port, 'replicaof', 'no', 'one') // it gets no writes from now on
    const token = await acquireOrThrow(redisStore(client), 'a', 'a')
    const promoted = new Redis({ port: replica.port })
    const after = redisStore(promoted)
    expect(await after.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).toEqual([{ is: 'lost', reason: 'expired' }])
    expect(await acquireOrThrow(after, 'a', 'b')).toBeGreaterThan(token)
    client.disconnect()
    promoted.disconnect()
    await Promise.all([primary.stop(), replica.stop()])
  })
})
