// Grants that wait for replicas (the option `replicas`), and what goes on beside them on the application's client.
import type { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { createLeases } from '../../../../src/index.js'
import { hashSlot } from '../../../../src/stores/redis/driver/slot.js'
import { redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { RedisCluster, RedisReplication, RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, type ConnectedClient, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'

interface Topology {
  readonly name: string
  /** A server whose replica does not answer, or is not there. */
  start(): Promise<{ port: number; connect(kind: ClientKind): Promise<ConnectedClient>; stop(): Promise<void> }>
}

const topologies: readonly Topology[] = [
  {
    name: 'one server',
    async start() {
      const server = await RedisServer.start()
      return { port: server.port, connect: (kind) => kind.standalone(server.port), stop: () => server.stop() }
    },
  },
  {
    name: 'a Cluster',
    async start() {
      const server = await RedisServer.startSingleNodeCluster()
      const cluster = { ports: [server.port] } as RedisCluster
      return { port: server.port, connect: (kind) => kind.cluster(cluster), stop: () => server.stop() }
    },
  },
  {
    name: 'Sentinel',
    async start() {
      const replication = await RedisReplication.start()
      await replication.servers[1]?.freeze()
      const port = await replication.readPrimaryPort()
      return { port, connect: (kind) => kind.sentinel(replication), stop: () => replication.stop() }
    },
  },
]

const unconfirmed = { outcome: 'unknown', message: expect.stringContaining('1 replicas had to confirm it') }

/** The id of the connection that is blocked in WAIT, as soon as there is one. */
const blockedInWait = (port: number) =>
  waitUntil(
    'a WAIT',
    async () => /^id=(\d+) .* flags=b .* cmd=wait /m.exec(await redisCli(port, 'client', 'list'))?.[1],
  )

/** Ends a WAIT as its timeout does. A short timeout could end it before the test is ready. */
const timeOutWait = async (port: number) => redisCli(port, 'client', 'unblock', await blockedInWait(port), 'timeout')

describe.each(topologies)('$name without a replica that answers', ({ start }) => {
  let servers: Awaited<ReturnType<Topology['start']>>
  beforeAll(async () => {
    servers = await start()
  })
  afterAll(() => servers?.stop())
  const connections = async () => (await redisCli(servers.port, 'client', 'list', 'type', 'normal')).split('\n').length

  it.each(clientKinds)("commands of the application's client are answered while a grant waits: $name", async (kind) => {
    const { client, close } = await servers.connect(kind)
    const application = redisStore(client) // sends on the same client, and waits for no replica
    await acquireOrThrow(application, uniqueName(), 'a')
    const before = await connections()
    const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 30_000 })
    const key = uniqueName()
    let waits = true
    const grant = store.acquire(makeAcquireRequest(key, 'a')).finally(() => {
      waits = false
    })
    const refused = expect(grant).rejects.toMatchObject(unconfirmed)
    await waitUntil('the grant in the record', async () => (await application.inspect(key))?.state === 'held')
    expect(waits).toBe(true)
    await timeOutWait(servers.port)
    await refused
    await store.close()
    await waitUntil('the end of the connection for it', async () => (await connections()) <= before)
    await close()
  })
})

describe('one server without a replica', () => {
  const bench = RedisFixture.forSuite()

  it("commands of the application's client are answered while an idempotency record waits", async () => {
    const client = await bench.connect()
    await redisRecords(client).begin(makeBeginRequest({ key: 'warm' })) // an unknown script would take a second WAIT
    const records = bench.closeAfterSuite(redisRecords(client, { replicas: 1, replicasTimeoutMs: 30_000 }))
    let waits = true
    const begun = records.begin(makeBeginRequest()).finally(() => {
      waits = false
    })
    const refused = expect(begun).rejects.toMatchObject(unconfirmed)
    await waitUntil('the record', () => records.inspect(makeBeginRequest().key))
    expect(waits).toBe(true)
    await timeOutWait(bench.port)
    await refused
  })

  it('a store that is closed while a grant waits closes its own connection after the answer', async () => {
    const client = await bench.connect()
    await acquireOrThrow(redisStore(client), uniqueName(), 'a') // an unknown script would take a second WAIT
    const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 30_000 })
    const refused = expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject(unconfirmed)
    const id = await blockedInWait(bench.port)
    const closing = store.close()
    await timeOutWait(bench.port)
    await Promise.all([refused, closing])
    await waitUntil(
      'the end of the connection',
      async () => (await redisCli(bench.port, 'client', 'list', 'id', id)) === '',
    )
  })

  it.each(['ioredis 6', 'node-redis 6'].map(getClientKind))(
    'a key ends up free after the withdrawals of two failed calls of once have overtaken their claims: $name',
    async (kind) => {
      const client = await bench.connect(kind)
      await redisRecords(client).begin(makeBeginRequest({ key: uniqueName() })) // an unknown script would take a second WAIT
      const records = bench.closeAfterSuite(redisRecords(client, { replicas: 1, replicasTimeoutMs: HOUR_MS }))
      records.begin(makeBeginRequest({ key: uniqueName() })).catch(() => {})
      const id = await blockedInWait(bench.port)
      const [withdraw, work] = [vi.spyOn(records, 'withdraw'), vi.fn()]
      const options = { key: uniqueName(), fingerprint: 'f', ttlMs: HOUR_MS, callTimeoutMs: 100 }
      for (const _ of [1, 2]) await expect(once(records, options, work)).rejects.toMatchObject({ outcome: 'unknown' })
      await waitUntil('both withdrawals', () => new Set(withdraw.mock.calls.map(([{ claim }]) => claim)).size === 2)
      await Promise.all(withdraw.mock.results.map(({ value }) => value))

      await waitUntil('the end of the run without an owner', async () => {
        const wasBlocked = (await redisCli(bench.port, 'client', 'unblock', id, 'timeout')) === '1'
        return !wasBlocked && (await records.inspect(options.key))?.state === 'free'
      })
      expect(work).not.toHaveBeenCalled()
      expect(await redisRecords(client).begin(makeBeginRequest({ key: options.key }))).toMatchObject({ is: 'run' })
    },
  )

  it('with node-redis, acquire fails permanently if the user may not run WAIT', async () => {
    await redisCli(bench.port, 'acl', 'setuser', 'no-wait', 'on', '>secret', '~*', '&*', '+@all', '-wait')
    const user = { username: 'no-wait', password: 'secret' }
    const { client } = bench.closeAfterSuite(await getClientKind('node-redis 6').standalone(bench.port, user))
    const leases = bench.closeAfterSuite(createLeases({ store: redisStore(client, { replicas: 1 }), waitMs: HOUR_MS }))
    const forbidden = { permanent: true, message: expect.stringMatching(/NOPERM.*'wait'/) }
    await expect(leases.acquire(uniqueName())).rejects.toMatchObject(forbidden)
  })

  it('a grant is written if the user may not run CLIENT INFO', async () => {
    await redisCli(bench.port, 'acl', 'setuser', 'limited', 'on', '>secret', '~*', '&*', '+@all', '-client')
    const user = { username: 'limited', password: 'secret' }
    const { client } = bench.closeAfterSuite(await getClientKind('ioredis 6').standalone(bench.port, user))
    const store = bench.closeAfterSuite(redisStore(client, { replicas: 1, replicasTimeoutMs: 1 }))
    const key = uniqueName()
    await expect(store.acquire(makeAcquireRequest(key, 'a'))).rejects.toMatchObject(unconfirmed)
    expect(await store.inspect(key)).toMatchObject({ claim: 'a' })
  })

  it('a grant is not written if the question for the selected database gets no answer', async () => {
    const client = (await bench.connect()) as Redis
    const call = client.call.bind(client) as (...command: unknown[]) => Promise<unknown>
    client.call = (...command: unknown[]) =>
      command[0] === 'client' ? Promise.reject(new Error('Connection is closed.')) : call(...command)
    const store = bench.closeAfterSuite(redisStore(client, { replicas: 1, replicasTimeoutMs: 1 }))
    const key = uniqueName()
    await expect(store.acquire(makeAcquireRequest(key, 'a'))).rejects.toThrow('Connection is closed')
    expect(await store.inspect(key)).toBeNull()
  })

  it.each(clientKinds)('grants are written to the database that the client has selected: $name', async (kind) => {
    const client = await bench.connect(kind)
    await (client as unknown as { select(database: number): Promise<unknown> }).select(3)
    const store = bench.closeAfterSuite(redisStore(client, { replicas: 1, replicasTimeoutMs: 1 }))
    const key = uniqueName()
    await expect(store.acquire(makeAcquireRequest(key, 'a'))).rejects.toMatchObject(unconfirmed)
    expect(await store.inspect(key)).toMatchObject({ claim: 'a' })
  })
})

describe('one server with a replica', () => {
  it('a grant and a renewal wait for a replica; without its confirmation their outcome is unknown, and a repeat succeeds', async () => {
    const primary = await RedisServer.start()
    const replica = await RedisServer.startReplicaOf(primary)
    for (const kind of clientKinds) {
      const { client, close } = await kind.standalone(primary.port)
      const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 10_000 })
      const hurried = redisStore(client, { replicas: 1, replicasTimeoutMs: 200 })
      const key = uniqueName()
      const token = await acquireOrThrow(store, key, 'a')
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      await replica.freeze()
      await expect(hurried.acquire(makeAcquireRequest(uniqueName(), 'b'))).rejects.toMatchObject({
        outcome: 'unknown',
        message: expect.stringContaining('1 replicas had to confirm it'),
      })
      const renewal = hurried.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }])
      await expect(renewal).rejects.toMatchObject({ outcome: 'unknown' })
      replica.thaw()
      expect(await acquireOrThrow(store, key, 'a')).toBe(token)
      await close()
    }
    await Promise.all([primary.stop(), replica.stop()])
  })
})

describe('Sentinel with a replica', () => {
  it('through Sentinel each grant and renewal waits for the replica', async () => {
    const replication = await RedisReplication.start()
    const [primary, replica] = replication.servers as [RedisServer, RedisServer]
    const offsetOf = async (field: RegExp) =>
      Number(field.exec(await redisCli(primary.port, 'info', 'replication'))?.[1])
    for (const kind of clientKinds) {
      const { client, close } = await kind.sentinel(replication)
      const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 10_000 })
      const keys = Array.from({ length: 12 }, () => uniqueName())
      await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
      for (const key of keys) expect(await redisCli(replica.port, 'exists', `holdfast:${key}`), kind.name).toBe('1')
      const renewals = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
      expect(renewals.every(({ is }) => is === 'renewed')).toBe(true)
      const needsTwo = redisStore(client, { replicas: 2, replicasTimeoutMs: 30_000 })
      const refused = expect(needsTwo.acquire(makeAcquireRequest(uniqueName(), 'a')), kind.name).rejects.toMatchObject({
        outcome: 'unknown',
        message: expect.stringContaining('2 replicas had to confirm it within 30000 ms (1 did)'),
      })
      await blockedInWait(primary.port)
      const written = await offsetOf(/master_repl_offset:(\d+)/)
      await waitUntil('the confirmation', async () => (await offsetOf(/slave0:.*offset=(\d+)/)) >= written)
      await timeOutWait(primary.port)
      await refused
      for (const key of keys) expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
      await close()
    }
    await replication.stop()
  })
})

describe('a Cluster with replicas', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start({ replicas: true })
  })
  afterAll(() => cluster?.stop())

  it.each(clientKinds)('in a Cluster a grant waits for the replica of its shard: $name', async (kind) => {
    const { client, close } = await kind.cluster(cluster)
    const store = redisStore(client, { replicas: 1, replicasTimeoutMs: 10_000 })
    const keys = Array.from({ length: 12 }, () => uniqueName())
    await Promise.all(keys.map((key) => acquireOrThrow(store, key, 'a')))
    const renewals = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
    expect(renewals.every(({ is }) => is === 'renewed')).toBe(true)
    for (const replica of cluster.replicas) await replica.freeze()
    const hurried = redisStore(client, { replicas: 1, replicasTimeoutMs: 100 })
    await expect(hurried.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({
      outcome: 'unknown',
      message: expect.stringContaining('1 replicas had to confirm it'),
    })
    for (const replica of cluster.replicas) replica.thaw()
    await close()
  })

  it.each(clientKinds)('in a Cluster grants and renewals are confirmed while their slot moves: $name', async (kind) => {
    const { client, close } = await kind.cluster(cluster)
    const prefix = `{${uniqueName()}}:`
    const store = redisStore(client, { prefix, replicas: 1, replicasTimeoutMs: 10_000 })
    const key = uniqueName()
    const token = await acquireOrThrow(store, key, 'a')
    const works = async () => {
      expect(await store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      expect(await acquireOrThrow(store, key, 'a')).toBe(token)
      await acquireOrThrow(store, uniqueName(), 'a')
    }
    await cluster.moveSlot(hashSlot(prefix), works) // the key has moved, its slot has not: ASK
    await works() // MOVED
    await close()
  })
})
