// Listing and pruning must scan every master of a Cluster, even if the client's list of masters is out of date. That
// list misses a new shard, and ioredis drops a node from it whenever the node's connection closes.
import { Cluster } from 'ioredis'
import { Cluster as Cluster5 } from 'ioredis5'
import { createCluster } from 'redis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { type RedisClient, redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK } from '../../../fence/prune-cases.js'
import { RedisCluster, RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { requireOldClient } from '../../older-clients.js'
import { clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, makeGrant, uniqueName } from '../harness.js'

const HOST = '127.0.0.1'
const KEY_COUNT = 30

let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start({ replicas: true })
})
afterAll(() => cluster?.stop())

const runOnMasters = (...command: string[]) => Promise.all(cluster.ports.map((port) => redisCli(port, ...command)))
const makeKeys = (prefix: string) => Array.from({ length: KEY_COUNT }, (_, i) => prefix + i)

async function connect(kind = getClientKind('ioredis 6')): Promise<RedisClient> {
  const { client, close } = await kind.cluster(cluster)
  onTestFinished(close)
  return client
}

function connectIoredis(options: object): Cluster {
  const nodes = cluster.ports.map((port) => ({ host: HOST, port }))
  const client = new Cluster(nodes, options).on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

async function acquireAll(client: RedisClient, prefix: string): Promise<void> {
  const store = redisStore(client)
  await Promise.all(makeKeys(prefix).map((key) => acquireOrThrow(store, key, 'a')))
}

async function countListed(store: LeaseStore, prefix: string): Promise<number> {
  let count = 0
  for await (const _ of store.list({ prefix })) count++
  return count
}

/** Makes a node close its connections, and waits until the client has dropped that node. */
async function dropNode(client: RedisClient, port: number): Promise<void> {
  const node = (client as Cluster).nodes().find(({ options }) => options.port === port)
  await node?.ping() // ioredis connects to a node at its first command
  await redisCli(port, 'client', 'kill', 'type', 'normal')
  await waitUntil('the closed connection', () => (client as Cluster).nodes().every((other) => other !== node))
}

describe.each(['ioredis 6', 'ioredis 5'].map(getClientKind))('$name', (kind) => {
  // Prefixes without braces, with a hash tag, with an unmatched brace, and with empty braces.
  it.each(['NAME:', '{NAME}:', '{NAME:', '{}NAME:'])(
    'a listing of the prefix %s is complete after any master has closed its connections',
    async (prefixTemplate) => {
      const client = await connect(kind)
      const prefix = prefixTemplate.replace('NAME', uniqueName())
      await acquireAll(client, prefix)

      for (const port of cluster.ports) {
        await dropNode(client, port)
        expect(await countListed(redisStore(client), prefix)).toBe(KEY_COUNT)
      }
    },
  )

  it('the store and the fence prune all keys after a master has closed its connections', async () => {
    const client = await connect(kind)
    const store = redisStore(client, { prefix: `${uniqueName('store')}:` })
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    for (const key of makeKeys('order:')) {
      await store.release(makeGrant(key, 'a', await acquireOrThrow(store, key, 'a')))
      await fence.run(grantWithToken(key, OLD_TOKEN), { script: 'return 1' })
    }

    for (const prune of [() => store.prune({ olderThanMs: 0 }), () => fence.prune(OLDER_THAN_A_WEEK)]) {
      await dropNode(client, cluster.ports[0] as number)
      expect(await prune()).toBe(KEY_COUNT)
    }
  })
})

it('a user whose ACL allows only some keys of a Cluster can list them, also by a broader prefix', async () => {
  const allowedKeys = ['~holdfast:own:job:*', '~holdfast:own:{one}:*']
  await runOnMasters('acl', 'setuser', 'narrow', 'on', '>secret', '+@all', ...allowedKeys)
  const unrestrictedClient = await connect()
  for (const prefix of ['own:job:', 'own:{one}:']) await acquireAll(unrestrictedClient, prefix)
  const restrictedClient = connectIoredis({ redisOptions: { username: 'narrow', password: 'secret' } })

  const prefixes = ['own:job:', 'own:{one}:', 'own:{on', 'own:']
  const counts = await Promise.all(prefixes.map((prefix) => countListed(redisStore(restrictedClient), prefix)))

  expect(counts).toEqual([KEY_COUNT, KEY_COUNT, KEY_COUNT, 2 * KEY_COUNT])
})

describe('a client that knows the replicas', () => {
  /**
   * Acquires new leases, waits until the first master announces all replicas, and returns the prefix of the leases. A
   * Cluster announces a replica only after its first write.
   */
  async function createReplicatedLeases(): Promise<string> {
    const prefix = `${uniqueName()}:`
    await acquireAll(await connect(), prefix)

    await waitUntil('the replicas in CLUSTER SLOTS', async () => {
      // The nodes of this Cluster rarely exchange messages by themselves.
      await Promise.all(
        cluster.replicas.map(({ port }) => redisCli(port, 'cluster', 'meet', HOST, `${cluster.ports[0]}`)),
      )
      const slots = (await redisCli(cluster.ports[0] as number, 'cluster', 'slots')).split('\n')
      return cluster.replicas.every(({ port }) => slots.includes(String(port)))
    })
    return prefix
  }

  it('with scaleReads, a listing of ioredis is complete after a master has closed its connections', async () => {
    const prefix = await createReplicatedLeases()
    const client = connectIoredis({ scaleReads: 'slave' })
    await client.ping()

    await dropNode(client, cluster.ports[1] as number)

    expect(await countListed(redisStore(client), prefix)).toBe(KEY_COUNT)
  })

  /** Returns a function that counts one shard's leases, through a client that has dropped all nodes but its replica. */
  async function connectToReplicaOnly(ClusterClient: typeof Cluster): Promise<() => Promise<number>> {
    const prefix = `{${await createReplicatedLeases()}}` // the hash tag puts all keys on one shard
    const firstMasterPort = cluster.ports[0] as number // only this master is sure to announce the replicas
    const client = new ClusterClient([{ host: HOST, port: firstMasterPort }]).on('error', () => {})
    onTestFinished(() => client.disconnect())
    const store = redisStore(client)
    await acquireAll(client, prefix)
    expect(await countListed(store, prefix)).toBe(KEY_COUNT)

    const shardMaster = await cluster.findSlotOwner(hashSlot(prefix))
    const shardReplicas = await redisCli(firstMasterPort, 'cluster', 'replicas', shardMaster.id)
    for (const { port } of [...cluster.nodes, ...cluster.replicas]) {
      if (!shardReplicas.includes(`:${port}@`)) await dropNode(client, port)
    }
    expect(client.nodes()).toHaveLength(1)

    return () => countListed(store, prefix)
  }

  it("if ioredis 5 is connected only to a shard's replica, concurrent listings are complete", async () => {
    const countLeases = await connectToReplicaOnly(Cluster5 as never)

    const counts = await Promise.all([countLeases(), countLeases(), countLeases()])

    expect(counts).toEqual([KEY_COUNT, KEY_COUNT, KEY_COUNT])
  })

  // While one refresh of the slots is in progress, early releases of ioredis 5 end another one without waiting for it.
  it("if the oldest ioredis is connected only to a shard's replica, each listing is complete or fails", async () => {
    const countLeases = await connectToReplicaOnly(requireOldClient<typeof import('ioredis')>('ioredis').Cluster)

    const listings = [countLeases(), countLeases(), countLeases()]
    const results = await Promise.all(listings.map((listing) => listing.catch(String)))

    for (const result of results) expect(result).toBeOneOf([KEY_COUNT, expect.stringContaining('knows no primary')])
    expect(await countLeases()).toBe(KEY_COUNT)
  })

  it('with useReplicas, a listing of node-redis is complete while the replicas hang', async () => {
    const prefix = await createReplicatedLeases()
    const client = createCluster({ rootNodes: [{ url: `redis://${HOST}:${cluster.ports[0]}` }], useReplicas: true })
    await client.on('error', () => {}).connect()
    onTestFinished(() => client.destroy())
    const store = redisStore(client)
    await countListed(store, prefix) // a store's first call reads the version from any node

    for (const replica of cluster.replicas) {
      await replica.freeze()
      onTestFinished(() => replica.thaw())
    }

    for (let round = 0; round < 12; round++) expect(await countListed(store, prefix)).toBe(KEY_COUNT)
  })
})

// This test comes last, because it leaves the Cluster without one of its shards.
it('a listing includes a shard that was added after its client connected, and fails while it is down', async () => {
  const clients = await Promise.all(clientKinds.map(connect))
  // The open brace makes this prefix a part of each hash tag that follows it.
  const countWithEachClient = () => Promise.all(clients.map((client) => countListed(redisStore(client), '{new:')))
  expect(await countWithEachClient()).toEqual(clients.map(() => 0))

  // A new node joins the Cluster, and takes over the slot of the hash tag {new:added}.
  const newNode = await RedisServer.start('--cluster-enabled', 'yes')
  onTestFinished(() => newNode.stop())
  const newNodeId = await redisCli(newNode.port, 'cluster', 'myid')
  const slot = String(hashSlot('new:added'))
  await runOnMasters('flushall') // only an empty slot can change its owner without a migration
  await runOnMasters('cluster', 'meet', HOST, String(newNode.port))
  await waitUntil('the new node', async () => (await redisCli(newNode.port, 'cluster', 'info')).includes('state:ok'))
  const previousOwner = await cluster.findSlotOwner(Number(slot))
  await redisCli(newNode.port, 'cluster', 'setslot', slot, 'importing', previousOwner.id)
  await redisCli(newNode.port, 'cluster', 'setslot', slot, 'node', newNodeId)
  await waitUntil('the new shard', async () =>
    (await runOnMasters('cluster', 'slots')).every((slotMap) => slotMap.includes(newNodeId)),
  )

  // Another client writes the leases, so that no redirection updates the clients under test.
  await acquireAll(await connect(), '{new:added}')
  expect(await countWithEachClient()).toEqual(clients.map(() => KEY_COUNT))

  const failFastClient = connectIoredis({ maxRedirections: 1 })
  await failFastClient.ping()
  await dropNode(failFastClient, newNode.port)
  await newNode.kill()
  await expect(countListed(redisStore(failFastClient), '{new:')).rejects.toThrow('a listing')
})
