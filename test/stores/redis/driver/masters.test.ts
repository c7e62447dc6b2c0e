// Listings and pruning on a real Cluster, through clients whose list of masters is out of date.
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
const COUNT = 30

let cluster: RedisCluster
beforeAll(async () => {
  cluster = await RedisCluster.start({ replicas: true })
})
afterAll(() => cluster?.stop())

const onMasters = (...command: string[]) => Promise.all(cluster.ports.map((port) => redisCli(port, ...command)))
const keysOf = (prefix: string) => Array.from({ length: COUNT }, (_, i) => prefix + i)

async function connect(kind = getClientKind('ioredis 6')): Promise<RedisClient> {
  const { client, close } = await kind.cluster(cluster)
  onTestFinished(close)
  return client
}

function ioredisWith(options: object): Cluster {
  const nodes = cluster.ports.map((port) => ({ host: HOST, port }))
  const client = new Cluster(nodes, options).on('error', () => {})
  onTestFinished(() => client.disconnect())
  return client
}

async function acquireAll(client: RedisClient, prefix: string): Promise<void> {
  const store = redisStore(client)
  await Promise.all(keysOf(prefix).map((key) => acquireOrThrow(store, key, 'a')))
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
  it.each(['NAME:', '{NAME}:', '{NAME:', '{}NAME:'])(
    'a listing of the prefix %s is complete after any master has closed its connections',
    async (form) => {
      const [client, prefix] = [await connect(kind), form.replace('NAME', uniqueName())]
      await acquireAll(client, prefix)
      for (const port of cluster.ports) {
        await dropNode(client, port)
        expect(await countListed(redisStore(client), prefix)).toBe(COUNT)
      }
    },
  )

  it('the store and the fence prune a master that has closed its connections', async () => {
    const client = await connect(kind)
    const store = redisStore(client, { prefix: `${uniqueName('store')}:` })
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    for (const key of keysOf('order:')) {
      await store.release(makeGrant(key, 'a', await acquireOrThrow(store, key, 'a')))
      await fence.run(grantWithToken(key, OLD_TOKEN), { script: 'return 1' })
    }
    for (const prune of [() => store.prune({ olderThanMs: 0 }), () => fence.prune(OLDER_THAN_A_WEEK)]) {
      await dropNode(client, cluster.ports[0] as number)
      expect(await prune()).toBe(COUNT)
    }
  })
})

it('a login that may use only some keys of a Cluster lists them, whatever the prefix', async () => {
  await onMasters('acl', 'setuser', 'narrow', 'on', '>secret', '+@all', '~holdfast:own:job:*', '~holdfast:own:{one}:*')
  const worker = await connect()
  for (const prefix of ['own:job:', 'own:{one}:']) await acquireAll(worker, prefix)
  const client = ioredisWith({ redisOptions: { username: 'narrow', password: 'secret' } })
  const counts = ['own:job:', 'own:{one}:', 'own:{on', 'own:'].map((prefix) => countListed(redisStore(client), prefix))
  expect(await Promise.all(counts)).toEqual([COUNT, COUNT, COUNT, 2 * COUNT])
})

describe('a client that knows the replicas', () => {
  /** Returns the prefix of new leases. A Cluster announces a replica only after its first write. */
  async function replicatedLeases(): Promise<string> {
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

  it('ioredis with scaleReads lists a master that has closed its connections', async () => {
    const prefix = await replicatedLeases()
    const client = ioredisWith({ scaleReads: 'slave' })
    await client.ping()
    await dropNode(client, cluster.ports[1] as number)
    expect(await countListed(redisStore(client), prefix)).toBe(COUNT)
  })

  /** Returns a function that counts one shard's leases, through a client that has dropped all nodes but its replica. */
  async function withOnlyTheReplica(Client: typeof Cluster): Promise<() => Promise<number>> {
    const prefix = `{${await replicatedLeases()}}`
    const first = cluster.ports[0] as number // only this master is sure to announce the replicas
    const client = new Client([{ host: HOST, port: first }]).on('error', () => {})
    onTestFinished(() => client.disconnect())
    const store = redisStore(client)
    await acquireAll(client, prefix)
    expect(await countListed(store, prefix)).toBe(COUNT)
    const ownReplicas = await redisCli(first, 'cluster', 'replicas', (await cluster.findSlotOwner(hashSlot(prefix))).id)
    for (const { port } of [...cluster.nodes, ...cluster.replicas]) {
      if (!ownReplicas.includes(`:${port}@`)) await dropNode(client, port)
    }
    expect(client.nodes()).toHaveLength(1)
    return () => countListed(store, prefix)
  }

  it('ioredis 5 lists a shard although only the connection to its replica is left', async () => {
    const count = await withOnlyTheReplica(Cluster5 as never)
    expect(await Promise.all([count(), count(), count()])).toEqual([COUNT, COUNT, COUNT])
  })

  it('with the oldest ioredis, concurrent listings of such a shard are complete or fail', async () => {
    const count = await withOnlyTheReplica(requireOldClient<typeof import('ioredis')>('ioredis').Cluster)
    const results = await Promise.all([count(), count(), count()].map((listing) => listing.catch(String)))
    for (const result of results) expect(result).toBeOneOf([COUNT, expect.stringContaining('knows no primary')])
    expect(await count()).toBe(COUNT)
  })

  it('node-redis with useReplicas lists while the replicas hang', async () => {
    const prefix = await replicatedLeases()
    const client = createCluster({ rootNodes: [{ url: `redis://${HOST}:${cluster.ports[0]}` }], useReplicas: true })
    await client.on('error', () => {}).connect()
    onTestFinished(() => client.destroy())
    const store = redisStore(client)
    await countListed(store, prefix) // a store's first call reads the version from any node
    for (const replica of cluster.replicas) {
      await replica.freeze()
      onTestFinished(() => replica.thaw())
    }
    for (let round = 0; round < 12; round++) expect(await countListed(store, prefix)).toBe(COUNT)
  })
})

// This test comes last, because it leaves the Cluster without one of its shards.
it('a listing includes a shard that is newer than its client, and fails while that shard is down', async () => {
  const clients = await Promise.all(clientKinds.map(connect))
  // The open brace makes this prefix a part of each hash tag that follows it.
  const countAll = () => Promise.all(clients.map((client) => countListed(redisStore(client), '{new:')))
  expect(await countAll()).toEqual(clients.map(() => 0))

  const added = await RedisServer.start('--cluster-enabled', 'yes')
  onTestFinished(() => added.stop())
  const [id, slot] = [await redisCli(added.port, 'cluster', 'myid'), String(hashSlot('new:added'))]
  await onMasters('flushall') // only an empty slot can change its owner without a migration
  await onMasters('cluster', 'meet', HOST, String(added.port))
  await waitUntil('the new node', async () => (await redisCli(added.port, 'cluster', 'info')).includes('state:ok'))
  await redisCli(added.port, 'cluster', 'setslot', slot, 'importing', (await cluster.findSlotOwner(Number(slot))).id)
  await redisCli(added.port, 'cluster', 'setslot', slot, 'node', id)
  await waitUntil('the new shard', async () => (await onMasters('cluster', 'slots')).every((one) => one.includes(id)))
  await acquireAll(await connect(), '{new:added}')
  expect(await countAll()).toEqual(clients.map(() => COUNT))

  const impatient = ioredisWith({ maxRedirections: 1 })
  await impatient.ping()
  await dropNode(impatient, added.port)
  await added.kill()
  await expect(countListed(redisStore(impatient), '{new:')).rejects.toThrow('a listing')
})
