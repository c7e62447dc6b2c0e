// Clients that cannot be used at the moment, users that lack a right, permanent errors, and how often clients ask a
// server that cannot serve.
import { Redis } from 'ioredis'
import { createClient, createCluster, createSentinel } from 'redis'
import { describe, expect, it } from 'vitest'
import { exponential } from '../../../../src/client/retry.js'
import type { LeaseEvent } from '../../../../src/core/events.js'
import { createLeases } from '../../../../src/index.js'
import { toStoreError } from '../../../../src/stores/redis/driver/failure.js'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { freePort } from '../../../servers/ports.js'
import { isRedis6, RedisServer, redisCli } from '../../../servers/redis.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { clientKinds, getClientKind } from '../clients.js'
import {
  acquireOrThrow,
  makeAcquireRequest,
  makeGrant,
  makeScriptAclErrorMatcher,
  RedisFixture,
  uniqueName,
} from '../harness.js'

const bench = RedisFixture.forSuite()
const on = (...command: string[]) => redisCli(bench.port, ...command)
const host = '127.0.0.1'
const none = (message: RegExp) => ({ outcome: 'none', message: expect.stringMatching(message) })
const quiet = <Client extends { on(event: 'error', listener: () => void): unknown }>(client: Client): Client => {
  client.on('error', () => {})
  return client
}

describe('a client that cannot be used at the moment', () => {
  it('a client that is not ready and has no offline queue: ioredis', async () => {
    const client = quiet(new Redis({ port: bench.port, enableOfflineQueue: false }))
    await expect(redisStore(client).acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject(
      none(/wait until it is ready/),
    )
    await waitUntil('the connection', () => client.status === 'ready')
    await acquireOrThrow(redisStore(client), uniqueName(), 'a')
    client.disconnect()
  })

  it('a client that is not ready and has no offline queue: node-redis', async () => {
    const client = quiet(createClient({ socket: { host, port: 1 }, disableOfflineQueue: true }))
    const connecting = client.connect().catch(() => {})
    await expect(redisStore(client).acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject(
      none(/client is not connected/),
    )
    client.destroy()
    await connecting
  })

  it.each([
    ['client', () => createClient({ socket: { host, port: 1 } }) as RedisClient],
    ['cluster', () => createCluster({ rootNodes: [{ socket: { host, port: 1 } }] }) as RedisClient],
    [
      'sentinel',
      () => createSentinel({ name: 'holdfast', sentinelRootNodes: [{ host, port: 1 }] }) as unknown as RedisClient,
    ],
  ])('a client that was never connected: the %s of node-redis', async (_, make) => {
    const store = redisStore(make())
    const refused = none(/await client\.connect\(\)/)
    await expect(store.acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject(refused)
    await expect(store.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).rejects.toMatchObject(refused)
    await expect(store.list()[Symbol.asyncIterator]().next()).rejects.toMatchObject(refused)
    const ending = new AbortController()
    const waiting = store.watch?.('a', { claim: 'a', signal: ending.signal })[Symbol.asyncIterator]().next()
    ending.abort()
    expect(await waiting).toMatchObject({ done: true })
    await store.close()
  })

  it('a client with too many commands in its queue: node-redis', async () => {
    const client = quiet(createClient({ socket: { host, port: bench.port }, commandsQueueMaxLength: 8 }))
    await client.connect()
    const store = redisStore(client)
    await acquireOrThrow(store, uniqueName(), 'a')
    const answers = await Promise.allSettled(
      Array.from({ length: 30 }, () => store.acquire(makeAcquireRequest(uniqueName(), uniqueName('claim')))),
    )
    const refused = answers.filter(({ status }) => status === 'rejected')
    expect(refused.length).toBeGreaterThan(0)
    for (const { reason } of refused as PromiseRejectedResult[]) {
      expect(reason).toMatchObject(none(/raise commandsQueueMaxLength/))
    }
    client.destroy()
  })

  it('a client in monitor mode: ioredis', async () => {
    const client = quiet(new Redis({ port: bench.port }))
    await client.ping() // its first commands, seen by the monitor before ioredis takes it for one, would confuse ioredis
    const monitor = quiet(await client.monitor())
    await expect(redisStore(monitor).acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject(
      none(/client\.duplicate\(\)/),
    )
    monitor.disconnect()
    client.disconnect()
  })

  it('a client in subscriber mode, with RESP2: node-redis', async () => {
    const client = quiet(createClient({ RESP: 2, socket: { host, port: bench.port } }))
    await client.connect()
    const store = redisStore(client as unknown as RedisClient)
    await acquireOrThrow(store, uniqueName(), 'a')
    await client.subscribe('something', () => {})
    await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject(
      none(/client\.duplicate\(\)/),
    )
    client.destroy()
  })

  it('a client in the middle of a MULTI', async () => {
    const client = quiet(new Redis({ port: bench.port }))
    const store = redisStore(client)
    await acquireOrThrow(store, uniqueName(), 'a')
    await client.multi({ pipeline: false })
    const refused = { outcome: 'unknown', message: expect.stringMatching(/MULTI.*client\.duplicate\(\)/) }
    await expect(store.acquire(makeAcquireRequest('a', 'a'))).rejects.toMatchObject(refused)
    await expect(store.release(makeGrant('a', 'a'))).rejects.toMatchObject(refused)
    await expect(store.withdraw('a', 'a')).rejects.toMatchObject(refused)
    await expect(store.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).rejects.toMatchObject(refused)
    await expect(store.inspect('a')).rejects.toMatchObject(refused)
    client.disconnect()
  })
})

describe('a permanent error ends a wait at once (StoreError.permanent)', () => {
  const endless = { waitMs: Number.POSITIVE_INFINITY }

  it.each(clientKinds)('a missing right ends a wait at once: $name', async (kind) => {
    const user = uniqueName('user')
    await on('acl', 'setuser', user, 'reset', 'on', '>pw', '~*', '&*', '+@all', '-evalsha')
    const { client, close } = await kind.standalone(bench.port, { username: user, password: 'pw' })
    const leases = createLeases({ store: redisStore(client) })
    const refused = { permanent: true, message: expect.stringContaining('the user is missing privileges') }
    await expect(leases.acquire(uniqueName(), endless)).rejects.toMatchObject(refused)
    await leases.close()
    await close()
  })

  it('a missing right for one key of a batch does not end the wait for another key', async () => {
    const user = uniqueName('user')
    await on('acl', 'setuser', user, 'reset', 'on', '>pw', '~holdfast:mine*', '&*', '+@all')
    const { client, close } = await getClientKind('ioredis 6').standalone(bench.port, {
      username: user,
      password: 'pw',
    })
    const leases = createLeases({ store: redisStore(client), prefix: '' })
    const [theirs, mine] = [leases.acquire('theirs', endless), leases.acquire('mine', endless)]
    await expect(theirs).rejects.toMatchObject({ permanent: true })
    await (await mine).release()
    await leases.close()
    await close()
  })

  it('a client that has not authenticated stops waiting at once', async () => {
    const user = uniqueName('user')
    await on('acl', 'setuser', user, 'reset', 'on', '>pw', '~*', '&*', '+@all')
    const client = quiet(new Redis({ port: bench.port, username: user, password: 'pw' }))
    await client.ping()
    await on('acl', 'setuser', 'default', 'off')
    try {
      await client.call('reset')
      const leases = createLeases({ store: redisStore(client) })
      const refused = { permanent: true, message: expect.stringContaining('the client has not authenticated') }
      await expect(leases.acquire(uniqueName(), endless)).rejects.toMatchObject(refused)
      await leases.close()
    } finally {
      client.disconnect()
      const admin = quiet(new Redis({ port: bench.port, username: user, password: 'pw' }))
      await admin.acl('SETUSER', 'default', 'on')
      admin.disconnect()
    }
  })

  it('a value that Holdfast did not write ends a wait at once', async () => {
    const key = uniqueName()
    await on('set', `holdfast:${key}`, 'another program')
    const leases = createLeases({ store: await bench.createStore() })
    await expect(leases.acquire(key, endless)).rejects.toMatchObject({ permanent: true, outcome: 'none' })
    await leases.close()
  })

  it.each([
    ['WRONGPASS invalid username-password pair or user is disabled.', true],
    ['DENIED Redis is running in protected mode', true],
    ['LOADING Redis is loading the dataset in memory', false],
    ['OOM command not allowed when used memory > maxmemory.', false],
    ['MOVED 3999 127.0.0.1:6381', false],
    ['Connection is closed.', false],
  ])('is the error permanent? %s', (said, permanent) => {
    expect(toStoreError(new Error(said), 'an acquire')).toMatchObject({ permanent })
  })
})

describe('a user that lacks a right', () => {
  const noRight = none(/the ACL needs \+evalsha/)
  const withoutRight = async (kind: (typeof clientKinds)[number], ...rules: string[]) => {
    const user = uniqueName('user')
    await on('acl', 'setuser', user, 'reset', 'on', '>pw', '~*', '&*', '+@all', ...rules)
    const store = redisStore(
      bench.closeAfterSuite(await kind.standalone(bench.port, { username: user, password: 'pw' })).client,
    )
    return bench.closeAfterSuite(store)
  }

  it.each(clientKinds)(
    'without the right to EVALSHA, TIME, a key, PUBLISH, SUBSCRIBE or a channel, the error names what the ACL needs: $name',
    async (kind) => {
      const inScript = await makeScriptAclErrorMatcher()
      for (const rule of ['-evalsha', '-time', '-get -getrange', '-set']) {
        const store = await withoutRight(kind, ...rule.split(' '))
        await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a')), rule).rejects.toMatchObject(
          rule === '-evalsha' ? noRight : inScript,
        )
      }
      const elsewhere = await withoutRight(kind, 'resetkeys', '~other:*')
      await expect(elsewhere.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject(noRight)
      for (const rules of [['-publish'], ['resetchannels', '&other:*']]) {
        const key = uniqueName()
        const store = await withoutRight(kind, ...rules)
        await acquireOrThrow(store, key, 'a')
        await store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))
        await expect(store.release(makeGrant(key, 'a')), rules[0]).rejects.toMatchObject(inScript)
        expect(await store.inspect(key)).toMatchObject({ state: 'held', claim: 'a' }) // nothing was done
      }
      for (const rules of [['-subscribe'], ['resetchannels', '&other:*']]) {
        const unsubscribed = await withoutRight(kind, ...rules)
        const wakeUps = unsubscribed
          .watch(uniqueName(), { claim: 'b', signal: new AbortController().signal })
          [Symbol.asyncIterator]()
        await expect(wakeUps.next(), rules[0]).rejects.toMatchObject(noRight)
      }
      for (const rule of ['-info', '-scan']) await acquireOrThrow(await withoutRight(kind, rule), uniqueName(), 'a') // needs neither
      const withoutScan = await withoutRight(kind, '-scan')
      await expect(withoutScan.list()[Symbol.asyncIterator]().next()).rejects.toMatchObject(inScript)
    },
  )

  it.each(clientKinds)('the rights that the error names are enough for every operation: $name', async (kind) => {
    const refused = await withoutRight(kind, '-evalsha')
    const { message } = (await refused.acquire(makeAcquireRequest(uniqueName(), 'a')).catch((error) => error)) as Error
    const rights = /the ACL needs (.*), and/.exec(message)?.[1]?.split(' ') ?? []
    const unknown = (await isRedis6()) ? ['+spublish', '+ssubscribe', '+sunsubscribe'] : []
    const store = await withoutRight(kind, '-@all', ...rights.filter((right) => !unknown.includes(right)))
    const [lone, busy] = [uniqueName(), uniqueName()]
    for (const key of [lone, busy]) await acquireOrThrow(store, key, 'a')
    await store.acquire(makeAcquireRequest(busy, 'b', { queue: { pollMs: 60_000 } }))
    expect(await store.renew([{ key: lone, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    for (const key of [lone, busy]) expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
    await store.withdraw(busy, 'b')
    await acquireOrThrow(store, busy, 'c')
    expect(await store.revoke(busy, { force: true })).toMatchObject({ claim: 'c' })
    const listed: string[] = []
    for await (const { key } of store.list({ free: true })) listed.push(key)
    expect(listed).toEqual(expect.arrayContaining([lone, busy]))
    const wakeUps = store.watch(lone, { claim: 'd', signal: new AbortController().signal })[Symbol.asyncIterator]()
    expect((await wakeUps.next()).done).toBe(false)
    expect(await store.prune({ olderThanMs: 0 })).toBeGreaterThan(0)
  })

  it.each(clientKinds)(
    'without the right to SUBSCRIBE a client emits watch-failed, and acquires by polling: $name',
    async (kind) => {
      const events: LeaseEvent[] = []
      const key = uniqueName()
      const holder = createLeases({ store: await bench.createStore({}, kind), closeStore: false })
      const unsubscribed = createLeases({
        store: await withoutRight(kind, '-subscribe'),
        onEvent: (event) => events.push(event),
      })
      const lease = await holder.acquire(key)
      const waiting = unsubscribed.acquire(key, { waitMs: 20_000 })
      await waitUntil('the event', () => events.some(({ type }) => type === 'watch-failed'))
      expect(events.find(({ type }) => type === 'watch-failed')).toMatchObject({ key, cause: noRight })
      await lease.release()
      await (await waiting).release()
      await unsubscribed.close()
      await holder.close()
    },
  )
})

describe('load on a server that cannot serve', () => {
  it('waiting clients back off with jitter, so that their requests spread', async () => {
    const server = await RedisServer.start()
    const client = quiet(new Redis({ port: server.port }))
    // On the real clock, a stall of this process would send all overdue requests at the same moment.
    const clock = new VirtualClock()
    const leases = createLeases({ store: redisStore(client, { clock }), clock })
    await (await leases.acquire('warm')).release()
    await redisCli(server.port, 'replicaof', host, String(await freePort()))
    const looking = quiet(new Redis({ port: server.port }))
    await looking.ping() // its first commands, seen by the monitor before ioredis takes it for one, would confuse ioredis
    const monitor = quiet(await looking.monitor())
    const asked = new Map<string, number[]>()
    let onEcho = () => {}
    monitor.on('monitor', (_time: string, [command = '', , count = '', ...rest]: string[]) => {
      if (command.toLowerCase() === 'echo') onEcho()
      if (command.toLowerCase() !== 'evalsha') return
      for (const key of rest.slice(0, Number(count))) asked.set(key, [...(asked.get(key) ?? []), clock.monoMs()])
    })
    /** Waits until the earlier commands of the client are answered, and the monitor has reported them. */
    const flush = () => Promise.all([new Promise<void>((resolve) => (onEcho = resolve)), client.echo('flush')])
    const inStep = exponential({ minMs: 50, maxMs: 2_000, jitter: 0 })
    const waiting = (name: string, more: object) =>
      Array.from({ length: 20 }, (_, i) => leases.acquire(`${name}${i}`, { waitMs: 4_000, ...more }).catch(() => {}))
    let isWaiting = true
    void Promise.all([...waiting('spread', {}), ...waiting('naive', { retry: inStep })]).then(() => (isWaiting = false))
    await waitUntil('the first three commands', () => [...asked.values()].filter((one) => one.length > 2).length === 40)
    while (isWaiting) {
      await flush()
      await flush() // an answer may have caused another command
      await clock.advance(25)
    }
    monitor.disconnect()
    looking.disconnect()
    const timesOf = (name: string) => [...asked].flatMap(([key, times]) => (key.includes(name) ? [times] : []))
    expect([timesOf('spread').length, timesOf('naive').length]).toEqual([20, 20])
    for (const times of timesOf('spread')) {
      const gaps = times.slice(1).map((time, i) => time - (times[i] ?? 0))
      expect(gaps.length).toBeLessThan(14)
      expect(Math.max(...gaps)).toBeGreaterThan(250) // 50, 100, 200, 400, 800, each shortened by up to a half
    }
    // The first three commands come at once: the acquire, the one of the watch that begins then, and another acquire
    // since that one failed. The eighth are due within 800 ms.
    const moments = (name: string) => new Set(timesOf(name).map((times) => Math.floor((times[7] ?? 0) / 25))).size
    expect(moments('spread')).toBeGreaterThan(7)
    expect(moments('naive')).toBeLessThan(5)
    // A wait that ended with a request in flight is withdrawn. The replica rejects that until `drainMs` has passed.
    await clock.advanceUntil(leases.close())
    client.disconnect()
    await server.stop()
  })

  it.concurrent.each(clientKinds)(
    'after an outage 50 waiting clients share one reconnection, and ask once each: $name',
    async (kind) => {
      const proxy = await bench.startProxy()
      const { client, close } = await kind.standalone(proxy.port)
      const leases = createLeases({ store: redisStore(client) })
      await (await leases.acquire(uniqueName())).release()
      const held = await leases.acquire(uniqueName(), { ttlMs: 60_000 })
      const waiting = Array.from({ length: 50 }, () => leases.acquire(held.key, { waitMs: 30_000 }))
      const others = Array.from({ length: 50 }, () => uniqueName())
      proxy.refuse()
      proxy.cut()
      const before = proxy.counts.accepted
      const asking = others.map((key) => leases.acquire(key, { waitMs: 30_000 }))
      await realSleep(2_000)
      expect(proxy.counts.accepted - before).toBeLessThan(60)
      const sentBefore = proxy.counts.bytesToServer
      proxy.heal()
      for (const lease of await Promise.all(asking)) expect(lease.held).toBe(true)
      expect(proxy.counts.bytesToServer - sentBefore).toBeLessThan(50 * 20 * 500)
      expect(held.held).toBe(true)
      for (const lease of await Promise.all(asking)) await lease.release()
      await held.release()
      for (const one of waiting) await (await one).release()
      await leases.close()
      await close()
    },
  )
})
