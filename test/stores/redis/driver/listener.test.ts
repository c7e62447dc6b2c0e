// @module-tag soak/topologies
// A store receives wake-ups on a separate Pub/Sub connection. These tests route that connection through proxies, which
// cut it or leave it half-open, with each client on one server, in a Cluster and through Sentinel.
import type { EventEmitter } from 'node:events'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createDriver } from '../../../../src/stores/redis/driver/client.js'
import type { SubscriberEvents } from '../../../../src/stores/redis/driver/driver.js'
import { listenOnSharedConnection } from '../../../../src/stores/redis/driver/listener.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { FIRST_RESPONSE_TIMEOUT_MS } from '../../../../src/stores/shared/connection-replacer.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import {
  FAILOVER_TEST_TIMEOUT_MS,
  RedisCluster,
  RedisReplication,
  type RedisServer,
  redisCli,
} from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'
import { topologyClientKinds } from '../topology-kinds.js'

/** A client whose Pub/Sub connections go through proxies, one for each server. Its commands go directly to Redis. */
interface ProxiedClient {
  readonly client: RedisClient
  readonly proxies: readonly TcpProxy[]
  readonly receivedMessages: { count: number }
  close(): Promise<void>
}

/** A store on a `ProxiedClient`, which counts the wake-ups of all its watches. */
class WatchFixture {
  readonly clock: VirtualClock | undefined
  readonly store: ReturnType<typeof redisStore>
  wakeUps = 0
  readonly #proxied: ProxiedClient
  readonly #abortController = new AbortController()
  readonly #watchLoops: Promise<void>[] = []

  constructor(proxied: ProxiedClient, clock?: VirtualClock) {
    this.#proxied = proxied
    this.clock = clock
    this.store = redisStore(proxied.client, clock === undefined ? {} : { clock })
  }

  forEachProxy(action: (proxy: TcpProxy) => void): void {
    for (const proxy of this.#proxied.proxies) action(proxy)
  }

  /** Counts the Pub/Sub connections of all proxies. */
  countConnections(state: 'accepted' | 'open'): number {
    return this.#proxied.proxies.reduce((sum, { counts }) => sum + counts[state], 0)
  }

  get receivedMessages(): number {
    return this.#proxied.receivedMessages.count
  }

  /** Returns a new key that claim `a` holds and claim `b` waits for, once the subscription of `b` is in place. */
  async createKeyWithWaiter(): Promise<string> {
    const key = uniqueName()
    await acquireOrThrow(this.store, key, 'a')
    await this.store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))

    this.watch(key, 'b')
    const wakeUpsBefore = this.wakeUps
    await waitUntil('the first wake-up', () => this.wakeUps > wakeUpsBefore)
    return key
  }

  watch(key: string, claim: string): void {
    const countWakeUps = async () => {
      for await (const _ of this.store.watch(key, { claim, signal: this.#abortController.signal })) this.wakeUps++
    }
    this.#watchLoops.push(countWakeUps())
  }

  /** Polls a condition, and advances the store's virtual clock, if it has one, before each poll. */
  async advanceUntil(description: string, condition: () => boolean, stepMs = 250): Promise<void> {
    await waitUntil(description, async () => {
      await this.clock?.advance(stepMs)
      return condition()
    })
  }

  stopWatching(): void {
    this.#abortController.abort()
  }

  async close(): Promise<void> {
    this.stopWatching()
    await Promise.all(this.#watchLoops)
    await this.store.close()
    await this.#proxied.close()
  }
}

const standalone = RedisFixture.forSuite()
let cluster: RedisCluster
let replication: RedisReplication
beforeAll(async () => {
  cluster = await RedisCluster.start()
  replication = await RedisReplication.start()
})
afterAll(async () => {
  await cluster?.stop()
  await replication?.stop()
})

const topologies = ['on one server', 'in a Cluster', 'through Sentinel'] as const
type Topology = (typeof topologies)[number]

/** Returns a client, and the ports of all its servers. */
async function connect(kind: ClientKind, topology: Topology, sentinels = replication) {
  if (topology === 'in a Cluster') return { ports: cluster.ports, ...(await kind.cluster(cluster)) }
  if (topology === 'on one server') return { ports: [standalone.port], ...(await kind.standalone(standalone.port)) }
  return { ports: sentinels.servers.map(({ port }) => port), ...(await kind.sentinel(sentinels)) }
}

async function connectWithProxies(
  clientName: string,
  topology: Topology,
  sentinels?: RedisReplication,
): Promise<ProxiedClient> {
  const kind = getClientKind(clientName)
  const { client, close, ports } = await connect(kind, topology, sentinels)

  const proxies = await Promise.all(ports.map((port) => tcpProxy({ port })))
  const proxyPortByServerPort = new Map(ports.map((port, i) => [port, proxies[i]?.port ?? 0]))
  const receivedMessages = { count: 0 }
  const route = topology === 'on one server' ? (proxies[0]?.port ?? 0) : proxyPortByServerPort
  kind.routeWakeUpsThrough(client, route, () => receivedMessages.count++)

  return {
    client,
    proxies,
    receivedMessages,
    async close() {
      await close()
      for (const proxy of proxies) await proxy.close()
    },
  }
}

const clientsAndTopologies = topologies.flatMap((topology) =>
  (topology === 'on one server' ? clientKinds : topologyClientKinds).map(({ name }) => [name, topology] as const),
)

describe.each(clientsAndTopologies)('%s, %s', (clientName, topology) => {
  const setUp = async (clock?: VirtualClock) => new WatchFixture(await connectWithProxies(clientName, topology), clock)

  it('if a wake-up is lost while the Pub/Sub connection is cut, the waiter is woken after the reconnect', async () => {
    const fixture = await setUp(new VirtualClock())
    const key = await fixture.createKeyWithWaiter()

    // The proxies also refuse new connections, so the message of this release is lost.
    fixture.forEachProxy((proxy) => {
      proxy.refuse()
      proxy.cut()
    })
    await fixture.store.release(makeGrant(key, 'a'))
    fixture.forEachProxy((proxy) => proxy.heal())
    const wakeUpsBeforeReconnect = fixture.wakeUps
    await fixture.advanceUntil('a wake-up after the reconnection', () => fixture.wakeUps > wakeUpsBeforeReconnect)

    // The new connection delivers the wake-up of the next waiter.
    await acquireOrThrow(fixture.store, key, 'b')
    await fixture.store.acquire(makeAcquireRequest(key, 'c', { queue: { pollMs: 60_000 } }))
    fixture.watch(key, 'c')
    const wakeUpsBeforeRelease = fixture.wakeUps
    await fixture.store.release(makeGrant(key, 'b'))
    await fixture.advanceUntil('a wake-up by the new subscription', () => fixture.wakeUps > wakeUpsBeforeRelease)

    await fixture.close()
  })

  it('a half-open Pub/Sub connection is detected and replaced, and the waiter is woken', async () => {
    const fixture = await setUp(new VirtualClock())
    const key = await fixture.createKeyWithWaiter()
    const acceptedBefore = fixture.countConnections('accepted')

    fixture.forEachProxy((proxy) => proxy.halfOpen('server'))
    await fixture.store.release(makeGrant(key, 'a')) // The message is lost.
    const wakeUpsBefore = fixture.wakeUps

    await fixture.advanceUntil('another connection', () => fixture.countConnections('accepted') > acceptedBefore)
    await fixture.advanceUntil('a wake-up by the new connection', () => fixture.wakeUps > wakeUpsBefore)
    await fixture.close()
  })

  it('a working Pub/Sub connection is kept across probes, and closed after the last waiter has left', async () => {
    const clock = new VirtualClock()
    const fixture = await setUp(clock)
    await fixture.createKeyWithWaiter()
    const acceptedBefore = fixture.countConnections('accepted')

    // The store publishes a probe every 5 seconds. Redis cannot respond while the virtual clock advances, so the test
    // advances in steps, and waits for each probe to arrive.
    for (let probe = 0; probe < 3; probe++) {
      const messagesBefore = fixture.receivedMessages
      await clock.advance(2_500)
      await clock.advance(2_500)
      await waitUntil('the answer to a probe', () => fixture.receivedMessages > messagesBefore)
    }
    expect(fixture.countConnections('accepted')).toBe(acceptedBefore)

    fixture.stopWatching()
    await clock.advance(60_000) // An unused channel stays open for 10 seconds.
    await waitUntil('the end of the connection', () => fixture.countConnections('open') === 0)
    await fixture.close()
  })

  it('a store without waiters opens no Pub/Sub connection', async () => {
    const fixture = await setUp()
    const key = uniqueName()

    await acquireOrThrow(fixture.store, key, 'a')
    await fixture.store.release(makeGrant(key, 'a'))

    expect(fixture.countConnections('accepted')).toBe(0)
    await fixture.close()
  })
})

it.each(clientKinds)(
  '$name: in a Cluster, a subscriber without sharding calls onUp after each reconnect',
  async (kind) => {
    const { client } = standalone.closeAfterSuite(await kind.cluster(cluster))
    const onUp = vi.fn()
    const subscriber = createDriver(client).subscriber(false, { onUp, onMessage() {} })
    onTestFinished(() => subscriber.close())

    for (const channel of [uniqueName(), uniqueName()]) {
      await subscriber.subscribe(channel)
      onUp.mockClear()

      await Promise.all(cluster.ports.map((port) => redisCli(port, 'client', 'kill', 'type', 'pubsub')))

      await waitUntil('a call of onUp', () => onUp.mock.calls.length > 0)
    }
  },
)

describe.each(clientKinds)('$name: two stores on one client', ({ name }) => {
  const clock = new VirtualClock()

  /** Creates two stores with one waiter each, and checks that they share one Pub/Sub connection. */
  async function setUpTwoWaiters() {
    const proxied = await connectWithProxies(name, 'on one server')
    const first = new WatchFixture(proxied, clock)
    const second = new WatchFixture(proxied, clock)
    await first.createKeyWithWaiter()
    const secondKey = await second.createKeyWithWaiter()
    expect(first.countConnections('accepted')).toBe(1)
    return { proxied, first, second, secondKey }
  }

  it('two stores on one client share a Pub/Sub connection, which stays open until both are closed', async () => {
    const { proxied, first, second, secondKey } = await setUpTwoWaiters()

    await first.store.close()
    const wakeUpsBefore = second.wakeUps
    await second.store.release(makeGrant(secondKey, 'a'))
    await second.advanceUntil('a wake-up after the other store has closed', () => second.wakeUps > wakeUpsBefore)

    await second.store.close()
    await waitUntil('the end of the connection', () => second.countConnections('open') === 0)
    await proxied.close()
  })

  it('a subscription that gets no response replaces the Pub/Sub connection that two stores share', async () => {
    const proxied = await connectWithProxies(name, 'on one server')
    // The clock of the first store stands still, so its probes do not find the half-open connection.
    const first = new WatchFixture(proxied, new VirtualClock())
    const second = new WatchFixture(proxied, clock)
    await first.createKeyWithWaiter()
    await second.store.inspect('checked') // Completes the server check, so that only the subscription can time out.

    first.forEachProxy((proxy) => proxy.halfOpen('server'))
    second.watch(uniqueName(), 'a')
    await clock.advance(FIRST_RESPONSE_TIMEOUT_MS)

    await second.advanceUntil('a wake-up by a new connection', () => second.wakeUps > 0, 5)
    expect(first.countConnections('accepted')).toBe(2)

    await first.store.close()
    await second.close()
  })

  it('two stores on one client replace a half-open Pub/Sub connection with a single new one', async () => {
    const { proxied, first, second } = await setUpTwoWaiters()
    const firstWakeUpsBefore = first.wakeUps
    const secondWakeUpsBefore = second.wakeUps
    const areBothWoken = () => first.wakeUps > firstWakeUpsBefore && second.wakeUps > secondWakeUpsBefore

    first.forEachProxy((proxy) => proxy.halfOpen('server'))

    await first.advanceUntil('another connection', () => first.countConnections('accepted') > 1)
    // The steps are only 5 ms, because with large steps a probe of the new connection could time out too.
    await first.advanceUntil('wake-ups by that connection', areBothWoken, 5)
    expect(first.countConnections('accepted')).toBe(2)

    await Promise.all([first.store.close(), second.store.close()])
    await proxied.close()
  })
})

const ioredisWithoutSentinel = clientsAndTopologies.filter(
  ([clientName, topology]) => clientName.startsWith('ioredis') && topology !== 'through Sentinel',
)

describe.each(ioredisWithoutSentinel)('%s, %s: a client with a command timeout', (clientName, topology) => {
  it("a subscription that takes longer than the client's commandTimeout still delivers wake-ups", async () => {
    const proxied = await connectWithProxies(clientName, topology)
    const client = proxied.client as unknown as { options: object; duplicate(...args: unknown[]): unknown }
    const { options } = client
    if (topology === 'on one server') {
      // Only the duplicate inherits the timeout, since the commands of the client may be slow on a busy machine.
      const createDuplicate = client.duplicate.bind(client)
      client.duplicate = (...args) => {
        Object.assign(options, { commandTimeout: 700 })
        const duplicate = createDuplicate(...args)
        Object.assign(options, { commandTimeout: undefined })
        return duplicate
      }
    } else Object.assign(options, { redisOptions: { commandTimeout: 700 }, slotsRefreshTimeout: 20_000 })

    // Each response takes 1,000 ms, so if the timeout of 700 ms applied, the subscription would never succeed.
    const fixture = new WatchFixture(proxied)
    fixture.forEachProxy((proxy) => proxy.slow(1_000, 'toClient'))
    const key = await fixture.createKeyWithWaiter()
    const acceptedBefore = fixture.countConnections('accepted')
    const wakeUpsBefore = fixture.wakeUps

    await fixture.store.release(makeGrant(key, 'a'))

    await fixture.advanceUntil('a wake-up', () => fixture.wakeUps > wakeUpsBefore)
    expect(fixture.countConnections('accepted')).toBe(acceptedBefore)
    await fixture.close()
  })
})

describe.concurrent.each(topologyClientKinds)('$name, with a Sentinel failover', ({ name }) => {
  it(
    'after a failover, the Pub/Sub connection moves to the new primary without a probe, and the waiter is woken',
    async () => {
      const sentinels = await RedisReplication.start()
      const clock = new VirtualClock()
      const fixture = new WatchFixture(await connectWithProxies(name, 'through Sentinel', sentinels), clock)
      /** The clock moves so little that no probe is due. */
      const advanceSlowlyUntil = (description: string, condition: () => boolean) =>
        fixture.advanceUntil(description, condition, 2)
      const startMs = clock.monoMs()
      const key = await fixture.createKeyWithWaiter()
      const [primary, replica] = sentinels.servers as [RedisServer, RedisServer]
      await waitUntil(
        'the record on the replica',
        async () => (await redisCli(replica.port, 'exists', `holdfast:${key}`)) === '1',
      )

      // The replica has the record with its waiter, so the primary can die. The release follows the new subscription.
      const wakeUpsBeforeFailover = fixture.wakeUps
      await primary.kill()
      await sentinels.failOverTo(replica)
      // node-redis may miss the message of its sentinel, and then finds the new primary at its next command.
      await waitUntil('an answer of the new primary', () => fixture.store.inspect(key).catch(() => undefined))
      await advanceSlowlyUntil('a wake-up after the failover', () => fixture.wakeUps > wakeUpsBeforeFailover)

      const wakeUpsBeforeRelease = fixture.wakeUps
      await waitUntil('the release', () => fixture.store.release(makeGrant(key, 'a')).catch(() => undefined))
      await advanceSlowlyUntil('a wake-up from the new primary', () => fixture.wakeUps > wakeUpsBeforeRelease)
      expect(clock.monoMs() - startMs).toBeLessThan(5_000) // The interval of the probes.

      await fixture.close()
      await sentinels.stop()
    },
    FAILOVER_TEST_TIMEOUT_MS,
  )
})

describe('an early wake-up', () => {
  const fixture = RedisFixture.forSuite()

  it('a wake-up that arrives before the response to the acquire is not lost', async () => {
    // Here the commands go through the proxy, and the Pub/Sub connection goes directly to Redis.
    const proxy = await fixture.startProxy()
    const directPort = fixture.port
    const client = (await fixture.connect(getClientKind('ioredis 6'), proxy.port)) as unknown as Redis
    client.duplicate = () => {
      const subscriber = new Redis({ port: directPort, autoResubscribe: false })
      subscriber.on('error', () => {})
      return subscriber
    }
    const waiterStore = fixture.closeAfterSuite(redisStore(client))
    const holderStore = await fixture.createStore()
    const key = uniqueName()
    const abortController = new AbortController()
    const waitForWakeUp = (claim: string) =>
      waiterStore.watch(key, { claim, signal: abortController.signal })[Symbol.asyncIterator]().next()
    await acquireOrThrow(holderStore, key, 'a')

    // Claim `b` only opens the channel, because a new subscription would wake `c` in any case.
    await waiterStore.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))
    await waitForWakeUp('b')
    await waiterStore.withdraw(key, 'b')

    // Redis queues `c`, but the proxy holds back the response until the release has sent the wake-up.
    proxy.hang('toClient')
    const acquiring = waiterStore.acquire(makeAcquireRequest(key, 'c', { queue: { pollMs: 60_000 } }))
    await waitUntil('the place in the queue', async () => (await holderStore.inspect(key))?.waiters.length === 1)
    await holderStore.release(makeGrant(key, 'a'))
    const publisher = new Redis({ port: directPort })
    await publisher.publish(`holdfast:${key}`, '?') // Messages arrive in order, so the wake-up has been delivered.
    publisher.disconnect()
    proxy.heal()

    expect(await acquiring).toMatchObject({ is: 'held' })
    await waitForWakeUp('c')
    abortController.abort()
  })
})

it('a store that reports a half-open connection twice replaces it once, and a late onUp of the old one is ignored', () => {
  const openedConnections: SubscriberEvents[] = []
  const openFakeConnection = (events: SubscriberEvents) => {
    openedConnections.push(events)
    return { subscribe: async () => {}, unsubscribe: async () => {}, close() {} }
  }
  const client = {}
  const onUpOfOtherStore = vi.fn()
  const reportingStore = listenOnSharedConnection(client, openFakeConnection, { onUp() {}, onMessage() {} })
  listenOnSharedConnection(client, openFakeConnection, { onUp: onUpOfOtherStore, onMessage() {} })

  // `true` reports the connection as half-open. Afterwards, both the old and the new connection come up.
  reportingStore.close(true)
  reportingStore.close(true)
  for (const events of openedConnections) events.onUp()

  expect(openedConnections).toHaveLength(2)
  expect(onUpOfOtherStore).toHaveBeenCalledTimes(1)
})

it('node-redis with Sentinel can subscribe after a rejected subscription, and stays subscribed when a replica is added', async () => {
  const replication = await RedisReplication.start()
  onTestFinished(() => replication.stop())
  const { client, close } = await getClientKind('node-redis 6').sentinel(replication)
  onTestFinished(close)
  const primaryPort = await replication.readPrimaryPort()
  const events = { onUp: vi.fn(), onMessage: vi.fn() }
  const subscriber = createDriver(client).subscriber(false, events)
  onTestFinished(() => subscriber.close())

  // Forbids every channel except the one that the sentinels need.
  await redisCli(primaryPort, 'acl', 'setuser', 'default', 'resetchannels', '&__sentinel__:hello')
  await expect(subscriber.subscribe('news')).rejects.toThrow('NOPERM')

  await redisCli(primaryPort, 'acl', 'setuser', 'default', 'allchannels')
  await subscriber.subscribe('news')

  const sentinelClient = client as unknown as EventEmitter
  sentinelClient.emit('topology-change', { type: 'REPLICA_ADD' })
  await redisCli(primaryPort, 'publish', 'news', 'hello')
  await waitUntil('the message', () => events.onMessage.mock.calls.length > 0)
})

it('node-redis with Sentinel subscribes again if its primary changes during a subscription', async () => {
  const proxied = await connectWithProxies('node-redis 6', 'through Sentinel')
  const fixture = new WatchFixture(proxied, new VirtualClock())
  onTestFinished(() => fixture.close())
  const key = uniqueName()
  await acquireOrThrow(fixture.store, key, 'a')
  await fixture.store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))

  // The client also emits this event when it replaces its connection to the same primary.
  fixture.forEachProxy((proxy) => proxy.hang('toClient'))
  fixture.watch(key, 'b')
  await waitUntil('the Pub/Sub connection', () => fixture.countConnections('accepted') > 0)
  const sentinelClient = proxied.client as unknown as EventEmitter
  sentinelClient.emit('topology-change', { type: 'MASTER_CHANGE' })
  fixture.forEachProxy((proxy) => proxy.heal())

  // The clock moves so little that no probe is due.
  await fixture.advanceUntil('the first wake-up', () => fixture.wakeUps > 0, 2)
  const wakeUpsBeforeRelease = fixture.wakeUps
  await fixture.store.release(makeGrant(key, 'a'))

  await fixture.advanceUntil('a wake-up by the release', () => fixture.wakeUps > wakeUpsBeforeRelease, 2)
  expect(fixture.countConnections('accepted')).toBe(2)
})

it('node-redis with Sentinel rejects a subscription to a hung primary as soon as the primary changes', async () => {
  const { client, proxies, close } = await connectWithProxies('node-redis 6', 'through Sentinel')
  onTestFinished(close)
  const subscriber = createDriver(client).subscriber(false, { onUp() {}, onMessage() {} })
  onTestFinished(() => subscriber.close())
  for (const proxy of proxies) proxy.hang('toClient')
  const subscribing = subscriber.subscribe('news')
  await waitUntil('the Pub/Sub connection', () => proxies.some(({ counts }) => counts.accepted > 0))

  const sentinelClient = client as unknown as EventEmitter
  sentinelClient.emit('topology-change', { type: 'MASTER_CHANGE' })

  await expect(Promise.race([subscribing, realSleep(0)])).rejects.toThrow('replaced')
})
