// The connection for wake-ups, with every client, on one server, in a Cluster and through Sentinel. It goes through
// proxies, which cut it or leave it half-open.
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
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'
import { topologyClientKinds } from '../topology-kinds.js'

interface Route {
  readonly client: RedisClient
  /** The connections for wake-ups go through these. */
  readonly proxies: readonly TcpProxy[]
  /** How many messages came through them. */
  readonly received: { count: number }
  close(): Promise<void>
}

/** A store that listens through proxies, and the watches on it. */
class Listening {
  readonly clock: VirtualClock | undefined
  readonly store: ReturnType<typeof redisStore>
  wakeUps = 0
  readonly #route: Route
  readonly #ending = new AbortController()
  readonly #watching: Promise<void>[] = []

  constructor(route: Route, clock?: VirtualClock) {
    this.#route = route
    this.clock = clock
    this.store = redisStore(route.client, clock === undefined ? {} : { clock })
  }

  each(fault: (proxy: TcpProxy) => void): void {
    for (const proxy of this.#route.proxies) fault(proxy)
  }

  /** The sum of a count over all proxies. */
  count(what: 'accepted' | 'open'): number {
    return this.#route.proxies.reduce((sum, { counts }) => sum + counts[what], 0)
  }

  get received(): number {
    return this.#route.received.count
  }

  /** A key that `a` holds and `b` waits for. The subscription of `b` is in place. */
  async waitedFor(): Promise<string> {
    const key = uniqueName()
    await acquireOrThrow(this.store, key, 'a')
    await this.store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))
    this.watch(key, 'b')
    const before = this.wakeUps
    await waitUntil('the first wake-up', () => this.wakeUps > before)
    return key
  }

  watch(key: string, claim: string): void {
    const watch = async () => {
      for await (const _ of this.store.watch(key, { claim, signal: this.#ending.signal })) this.wakeUps++
    }
    this.#watching.push(watch())
  }

  /** Waits for a condition, while the clock of the store goes on. */
  async comes(what: string, condition: () => boolean, stepMs = 250): Promise<void> {
    await waitUntil(what, async () => {
      await this.clock?.advance(stepMs)
      return condition()
    })
  }

  leave(): void {
    this.#ending.abort()
  }

  async end(): Promise<void> {
    this.leave()
    await Promise.all(this.#watching)
    await this.store.close()
    await this.#route.close()
  }
}

const bench = RedisFixture.forSuite()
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

/** A client, and the ports of all its servers. */
async function reach(kind: ClientKind, topology: (typeof topologies)[number], sentinels = replication) {
  if (topology === 'in a Cluster') return { ports: cluster.ports, ...(await kind.cluster(cluster)) }
  if (topology === 'on one server') return { ports: [bench.port], ...(await kind.standalone(bench.port)) }
  return { ports: sentinels.servers.map(({ port }) => port), ...(await kind.sentinel(sentinels)) }
}

async function routeOf(
  kindName: string,
  topology: (typeof topologies)[number],
  sentinels?: RedisReplication,
): Promise<Route> {
  const kind = getClientKind(kindName)
  const { client, close, ports } = await reach(kind, topology, sentinels)
  const proxies = await Promise.all(ports.map((port) => tcpProxy({ port })))
  const places = new Map(ports.map((port, i) => [port, proxies[i]?.port ?? 0]))
  const received = { count: 0 }
  const route = topology === 'on one server' ? (proxies[0]?.port ?? 0) : places
  kind.routeWakeUpsThrough(client, route, () => received.count++)
  return {
    client,
    proxies,
    received,
    async close() {
      await close()
      for (const proxy of proxies) await proxy.close()
    },
  }
}

const everyRoute = topologies.flatMap((topology) =>
  (topology === 'on one server' ? clientKinds : topologyClientKinds).map(({ name }) => [name, topology] as const),
)

describe.each(everyRoute)('%s, %s: the connection for wake-ups', (kind, topology) => {
  const listening = async (clock?: VirtualClock) => new Listening(await routeOf(kind, topology), clock)

  it('a connection for wake-ups that is cut is replaced, and the waiter is woken', async () => {
    const here = await listening(new VirtualClock())
    const key = await here.waitedFor()
    here.each((proxy) => {
      proxy.refuse()
      proxy.cut()
    })
    await here.store.release(makeGrant(key, 'a')) // the message is lost
    here.each((proxy) => proxy.heal())
    const before = here.wakeUps
    await here.comes('a wake-up after the reconnection', () => here.wakeUps > before)
    await acquireOrThrow(here.store, key, 'b')
    await here.store.acquire(makeAcquireRequest(key, 'c', { queue: { pollMs: 60_000 } }))
    here.watch(key, 'c')
    const then = here.wakeUps
    await here.store.release(makeGrant(key, 'b'))
    await here.comes('a wake-up by the new subscription', () => here.wakeUps > then)
    await here.end()
  })

  it('a half-open connection for wake-ups is detected and replaced, and the waiter is woken', async () => {
    const here = await listening(new VirtualClock())
    const key = await here.waitedFor()
    const before = here.count('accepted')
    here.each((proxy) => proxy.halfOpen('server'))
    await here.store.release(makeGrant(key, 'a')) // the message is lost
    const wakeUps = here.wakeUps
    await here.comes('another connection', () => here.count('accepted') > before)
    await here.comes('a wake-up by the new connection', () => here.wakeUps > wakeUps)
    await here.end()
  })

  it('a working connection for wake-ups is kept, and closed after the last waiter has left', async () => {
    const clock = new VirtualClock()
    const here = await listening(clock)
    await here.waitedFor()
    const accepted = here.count('accepted')
    for (let probe = 0; probe < 3; probe++) {
      const before = here.received
      await clock.advance(2_500) // no time for an answer goes by in between, so not all at once
      await clock.advance(2_500)
      await waitUntil('the answer to a probe', () => here.received > before)
    }
    expect(here.count('accepted')).toBe(accepted)
    here.leave()
    await clock.advance(60_000)
    await waitUntil('the end of the connection', () => here.count('open') === 0)
    await here.end()
  })

  it('without waiters no connection for wake-ups is opened', async () => {
    const here = await listening()
    const key = uniqueName()
    await acquireOrThrow(here.store, key, 'a')
    await here.store.release(makeGrant(key, 'a'))
    expect(here.count('accepted')).toBe(0)
    await here.end()
  })
})

it.each(clientKinds)('$name: in a Cluster, a subscriber without sharding reports each reconnection', async (kind) => {
  const { client } = bench.closeAfterSuite(await kind.cluster(cluster))
  const onUp = vi.fn()
  const subscriber = createDriver(client).subscriber(false, { onUp, onMessage() {} })
  onTestFinished(() => subscriber.close())
  for (const channel of [uniqueName(), uniqueName()]) {
    await subscriber.subscribe(channel)
    onUp.mockClear()
    await Promise.all(cluster.ports.map((port) => redisCli(port, 'client', 'kill', 'type', 'pubsub')))
    await waitUntil('the report', () => onUp.mock.calls.length > 0)
  }
})

describe.each(clientKinds)('$name: two stores on one client', ({ name }) => {
  const clock = new VirtualClock()
  const waiting = async () => {
    const route = await routeOf(name, 'on one server')
    const stores = [new Listening(route, clock), new Listening(route, clock)] as const
    const keys = [await stores[0].waitedFor(), await stores[1].waitedFor()] as const
    expect(stores[0].count('accepted')).toBe(1)
    return { route, stores, keys }
  }

  it('two stores on one client share the connection for wake-ups until both are closed', async () => {
    const { route, stores, keys } = await waiting()
    const [one, other] = stores
    await one.store.close()
    const before = other.wakeUps
    await other.store.release(makeGrant(keys[1], 'a'))
    await other.comes('a wake-up after the other store has closed', () => other.wakeUps > before)
    await other.store.close()
    await waitUntil('the end of the connection', () => other.count('open') === 0)
    await route.close()
  })

  it('a subscription without a response replaces the connection that two stores share', async () => {
    const route = await routeOf(name, 'on one server')
    // The clock of the first store stands still, so its probes do not find the half-open connection.
    const [one, other] = [new Listening(route, new VirtualClock()), new Listening(route, clock)]
    await one.waitedFor()
    await other.store.inspect('checked')
    one.each((proxy) => proxy.halfOpen('server'))
    other.watch(uniqueName(), 'a')
    await clock.advance(FIRST_RESPONSE_TIMEOUT_MS)
    await other.comes('a wake-up by a new connection', () => other.wakeUps > 0, 5)
    expect(one.count('accepted')).toBe(2)
    await one.store.close()
    await other.end()
  })

  it('two stores on one client replace a half-open connection by one new connection', async () => {
    const { route, stores } = await waiting()
    const [one, other] = stores
    const before = [one.wakeUps, other.wakeUps] as const
    one.each((proxy) => proxy.halfOpen('server'))
    await one.comes('another connection', () => one.count('accepted') > 1)
    // With large steps, a probe of the new connection could time out too.
    await one.comes('wake-ups by that connection', () => one.wakeUps > before[0] && other.wakeUps > before[1], 5)
    expect(one.count('accepted')).toBe(2)
    await Promise.all([one.store.close(), other.store.close()])
    await route.close()
  })
})

const ioredisRoutes = everyRoute.filter(
  ([kind, topology]) => kind.startsWith('ioredis') && topology !== 'through Sentinel',
)

describe.each(ioredisRoutes)('%s, %s: a client with a command timeout', (kind, topology) => {
  it('a subscription may take longer than the command timeout of the client', async () => {
    const route = await routeOf(kind, topology)
    const client = route.client as unknown as { options: object; duplicate(...given: unknown[]): unknown }
    const { options } = client
    if (topology === 'on one server') {
      // Only the duplicate inherits the timeout, since the commands of the client may be slow on a busy machine.
      const duplicate = client.duplicate.bind(client)
      client.duplicate = (...given) => {
        Object.assign(options, { commandTimeout: 700 })
        const made = duplicate(...given)
        Object.assign(options, { commandTimeout: undefined })
        return made
      }
    } else Object.assign(options, { redisOptions: { commandTimeout: 700 }, slotsRefreshTimeout: 20_000 })
    const here = new Listening(route)
    here.each((proxy) => proxy.slow(1_000, 'toClient'))
    const key = await here.waitedFor() // with a timeout there would be no subscription
    const accepted = here.count('accepted')
    const before = here.wakeUps
    await here.store.release(makeGrant(key, 'a'))
    await here.comes('a wake-up', () => here.wakeUps > before)
    expect(here.count('accepted')).toBe(accepted)
    await here.end()
  })
})

describe.concurrent.each(topologyClientKinds)('$name: the connection for wake-ups, through Sentinel', ({ name }) => {
  it(
    'after a failover the connection for wake-ups goes to the new primary, and the waiter is woken',
    async () => {
      const failing = await RedisReplication.start()
      const clock = new VirtualClock()
      const here = new Listening(await routeOf(name, 'through Sentinel', failing), clock)
      /** The clock moves so little that no probe is due. */
      const comes = (what: string, condition: () => boolean) =>
        waitUntil(what, async () => {
          await clock.advance(2)
          return condition()
        })
      const startMs = clock.monoMs()
      const key = await here.waitedFor()
      const [primary, replica] = failing.servers as [RedisServer, RedisServer]
      await waitUntil(
        'the record on the replica',
        async () => (await redisCli(replica.port, 'exists', `holdfast:${key}`)) === '1',
      )
      const before = here.wakeUps
      await primary.kill()
      await failing.failOverTo(replica)
      // node-redis may miss the message of its sentinel, and then finds the new primary at its next command.
      await waitUntil('an answer of the new primary', () => here.store.inspect(key).catch(() => undefined))
      await comes('a wake-up after the failover', () => here.wakeUps > before)
      const then = here.wakeUps
      await waitUntil('the release', () => here.store.release(makeGrant(key, 'a')).catch(() => undefined))
      await comes('a wake-up from the new primary', () => here.wakeUps > then)
      expect(clock.monoMs() - startMs).toBeLessThan(5_000)
      await here.end()
      await failing.stop()
    },
    FAILOVER_TEST_TIMEOUT_MS,
  )
})

describe('a wake-up', () => {
  const bench = RedisFixture.forSuite()

  it('a wake-up that arrives before the answer to the acquire is not lost', async () => {
    const proxy = await bench.startProxy()
    const straight = bench.port
    const client = (await bench.connect(getClientKind('ioredis 6'), proxy.port)) as unknown as Redis
    client.duplicate = () => {
      const own = new Redis({ port: straight, autoResubscribe: false })
      own.on('error', () => {})
      return own
    }
    const store = bench.closeAfterSuite(redisStore(client))
    const other = await bench.createStore()
    const key = uniqueName()
    const ending = new AbortController()
    const woken = (claim: string) => store.watch(key, { claim, signal: ending.signal })[Symbol.asyncIterator]().next()
    await acquireOrThrow(other, key, 'a')
    await store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))
    await woken('b') // the channel is open from now on
    await store.withdraw(key, 'b')

    proxy.hang('toClient')
    const refused = store.acquire(makeAcquireRequest(key, 'c', { queue: { pollMs: 60_000 } }))
    await waitUntil('the place in the queue', async () => (await other.inspect(key))?.waiters.length === 1)
    await other.release(makeGrant(key, 'a'))
    const listener = new Redis({ port: straight })
    await listener.publish(`holdfast:${key}`, '?') // messages arrive in order: the wake-up has been delivered
    listener.disconnect()
    proxy.heal()
    expect(await refused).toMatchObject({ is: 'held' })
    await woken('c')
    ending.abort()
  })
})

it('a replaced connection that comes up late, and a second close of one store, do not disturb the other stores', () => {
  const opened: SubscriberEvents[] = []
  const open = (events: SubscriberEvents) => {
    opened.push(events)
    return { subscribe: async () => {}, unsubscribe: async () => {}, close() {} }
  }
  const [client, onUp] = [{}, vi.fn()]
  const leaving = listenOnSharedConnection(client, open, { onUp() {}, onMessage() {} })
  listenOnSharedConnection(client, open, { onUp, onMessage() {} })
  leaving.close(true)
  leaving.close(true)
  for (const events of opened) events.onUp()
  expect([opened.length, onUp.mock.calls.length]).toEqual([2, 1])
})

it('node-redis through Sentinel subscribes again after a refusal, and not when only a replica changes', async () => {
  const replication = await RedisReplication.start()
  onTestFinished(() => replication.stop())
  const { client, close } = await getClientKind('node-redis 6').sentinel(replication)
  onTestFinished(close)
  const [port, events] = [await replication.readPrimaryPort(), { onUp: vi.fn(), onMessage: vi.fn() }]
  const subscriber = createDriver(client).subscriber(false, events)
  onTestFinished(() => subscriber.close())
  await redisCli(port, 'acl', 'setuser', 'default', 'resetchannels', '&__sentinel__:hello')
  await expect(subscriber.subscribe('news')).rejects.toThrow('NOPERM')
  await redisCli(port, 'acl', 'setuser', 'default', 'allchannels')
  await subscriber.subscribe('news')
  ;(client as unknown as EventEmitter).emit('topology-change', { type: 'REPLICA_ADD' })
  await redisCli(port, 'publish', 'news', 'hello')
  await waitUntil('the message', () => events.onMessage.mock.calls.length > 0)
})
