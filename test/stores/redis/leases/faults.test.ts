// How the store behaves when a single Redis server or the network fails: a killed or hanging server, lost replies, lost
// records and lost scripts. The servers are real, and a proxy injects the network faults.

import { Redis } from 'ioredis'
import { describe, expect, it } from 'vitest'
import { LeaseHeldError, LeaseLostError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'

describe.each(clientKinds)('$name', (kind) => {
  const fixture = RedisFixture.forSuite()
  const sendCommand = (...command: string[]) => redisCli(fixture.port, ...command)

  /** `proxiedStore` suffers the faults of the proxy, while `directStore` can always see the server's state. */
  async function setUpWithProxy() {
    const proxy = await fixture.startProxy()
    const proxiedStore = fixture.closeAfterSuite(redisStore(await fixture.connect(kind, proxy.port)))
    return { proxy, proxiedStore, directStore: await fixture.createStore({}, kind) }
  }

  it('every operation works after SCRIPT FLUSH', async () => {
    const store = await fixture.createStore({}, kind)
    const key = uniqueName()
    const afterFlush = async <T>(operation: () => Promise<T>) => {
      await sendCommand('script', 'flush')
      return await operation()
    }

    await afterFlush(() => acquireOrThrow(store, key, 'a'))
    expect(await afterFlush(() => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))).toMatchObject([
      { is: 'renewed' },
    ])
    expect(await afterFlush(() => store.inspect(key))).toMatchObject({ claim: 'a' })
    expect(await afterFlush(() => store.revoke(key))).toMatchObject({ claim: 'a' })
    await afterFlush(() => store.withdraw(key, 'a'))

    await afterFlush(() => acquireOrThrow(store, key, 'b'))
    const firstListed = await afterFlush(() => store.list({ prefix: key })[Symbol.asyncIterator]().next())
    expect(firstListed.value).toMatchObject({ key, claim: 'b' })
    expect(await afterFlush(() => store.release(makeGrant(key, 'b')))).toEqual({ is: 'released' })
    expect(await afterFlush(() => store.prune({ olderThanMs: 0 }))).toBeGreaterThanOrEqual(0)

    const concurrentKeys = Array.from({ length: 5 }, () => uniqueName())
    await afterFlush(() => Promise.all(concurrentKeys.map((newKey) => acquireOrThrow(store, newKey, 'a'))))
  })

  it('after FLUSHALL, the holder detects the loss at its next renewal, and the next token is higher', async () => {
    const store = await fixture.createStore({}, kind)
    const leases = createLeases({ store, closeStore: false })
    const key = uniqueName()
    const lease = await leases.acquire(key, { ttlMs: 30_000 })

    await sendCommand('flushall')

    await expect(lease.renew()).rejects.toMatchObject({ reason: 'expired' })
    expect(lease.signal.reason).toBeInstanceOf(LeaseLostError)
    const nextLease = await leases.acquire(key)
    expect(nextLease.token).toBeGreaterThan(lease.token)

    await nextLease.release()
    await leases.close()
  })

  // In each step, the proxy discards replies until the server has applied the call. Healing the proxy resets the
  // connection, so the call either rejects or is resent by the driver. Then the test retries it.
  it('an acquire, a renewal and a release whose replies are lost succeed when they are retried', async () => {
    const { proxy, proxiedStore, directStore } = await setUpWithProxy()
    const key = uniqueName()
    await acquireOrThrow(proxiedStore, uniqueName(), 'warm') // finishes connecting before the first fault

    proxy.swallowReplies()
    const lostAcquire = proxiedStore.acquire(makeAcquireRequest(key, 'a')).catch((error: unknown) => error)
    const token = await waitUntil('the grant', async () => (await directStore.inspect(key))?.token)
    proxy.heal()
    await lostAcquire
    expect(await acquireOrThrow(proxiedStore, key, 'a')).toBe(token)

    proxy.swallowReplies()
    const lostRenewal = proxiedStore.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }]).catch((error: unknown) => error)
    await waitUntil('the renewal', async () => ((await directStore.inspect(key))?.remainingMs ?? 0) > 1.5 * HOUR_MS)
    proxy.heal()
    await lostRenewal
    expect(await proxiedStore.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    proxy.swallowReplies()
    const lostRelease = proxiedStore.release(makeGrant(key, 'a')).catch((error: unknown) => error)
    await waitUntil('the release', async () => (await directStore.inspect(key))?.state === 'free')
    proxy.heal()
    await lostRelease
    expect(await proxiedStore.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
  })

  it('if the connection breaks during an acquire, the outcome is unknown, unless the driver resends it', async () => {
    const { proxy, proxiedStore } = await setUpWithProxy()
    await acquireOrThrow(proxiedStore, uniqueName(), 'warm')

    // The proxy forwards nothing, and resets the connection while the acquire is pending.
    proxy.hang()
    const acquiring = proxiedStore.acquire(makeAcquireRequest(uniqueName(), 'a')).catch((error: unknown) => error)
    proxy.cut()
    proxy.heal()

    const result = await acquiring
    if (result instanceof Error) expect(result).toMatchObject({ outcome: 'unknown' })
    else expect(result).toMatchObject({ is: 'granted' })
  })

  it('a handover whose reply is lost succeeds when it is retried, and leaves one holder', async () => {
    const { proxy, proxiedStore, directStore } = await setUpWithProxy()
    const key = uniqueName()
    const firstToken = await acquireOrThrow(proxiedStore, key, 'a')

    // The proxy discards replies until the server has applied the handover. Healing it resets the connection.
    proxy.swallowReplies()
    const lostHandover = proxiedStore
      .acquire(makeAcquireRequest(key, 'b', { replaces: 'a' }))
      .catch((error: unknown) => error)
    await waitUntil('the handover', async () => (await directStore.inspect(key))?.claim === 'b')
    proxy.heal()
    await lostHandover

    expect(await acquireOrThrow(proxiedStore, key, 'b', { replaces: 'a' })).toBeGreaterThan(firstToken)
    expect(await directStore.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'held', holder: 'holder of b' })
    expect(await directStore.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ because: 'ended' })
  })

  it("if the server hangs while a lease is held, the lease's signal aborts at the deadline", async () => {
    const { proxy, proxiedStore } = await setUpWithProxy()
    const clock = createSkippingClock()
    const leases = createLeases({ store: proxiedStore, closeStore: false, clock })
    const marginMs = 300_000
    const lease = await leases.acquire(uniqueName(), { ttlMs: HOUR_MS, marginMs })

    // The proxy lets no renewal through, and the client's clock skips to the deadline.
    proxy.hang()
    clock.skip(HOUR_MS - marginMs)

    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    expect(lease.held).toBe(false)

    proxy.heal()
    await leases.close()
  })

  // The proxy delays the waiter's subscription: it reaches the server after 10 ms, and is confirmed after 20 ms. The
  // rounds release the key before, between and after these two moments.
  it('a release wakes the next waiter, even while that waiter is still subscribing', async () => {
    const client = await fixture.connect(kind)
    const subscriberProxy = await fixture.startProxy()
    kind.routeWakeUpsThrough(client, subscriberProxy.port)
    subscriberProxy.slow(10)

    for (let releaseAfterMs = 0; releaseAfterMs <= 30; releaseAfterMs += 5) {
      const holderStore = redisStore(client)
      const waiterStore = fixture.closeAfterSuite(redisStore(client))
      const key = uniqueName()
      await acquireOrThrow(holderStore, key, 'a')
      const waiterRequest = makeAcquireRequest(key, 'b', { queue: { pollMs: HOUR_MS } })
      expect(await waiterStore.acquire(waiterRequest)).toMatchObject({ is: 'held' })

      const wakeUps = waiterStore.watch(key, { claim: 'b', signal: new AbortController().signal })
      // The waiter retries only when it is woken, so a lost wake-up makes the test time out.
      const waiterGranted = (async () => {
        for await (const _ of wakeUps) if ((await waiterStore.acquire(waiterRequest)).is === 'granted') return
      })()
      await realSleep(releaseAfterMs)
      await holderStore.release(makeGrant(key, 'a'))

      await waiterGranted
    }
  })
})

describe('one server', () => {
  it('after a restart without data, the holder detects the loss, and the next token is higher', async () => {
    const server = await RedisServer.start()
    const client = new Redis({ port: server.port })
    client.on('error', () => {})
    const store = redisStore(client)
    const leases = createLeases({ store })
    const key = uniqueName()
    const lease = await leases.acquire(key, { ttlMs: HOUR_MS, renewEveryMs: 300 })

    await server.kill()
    await server.start()

    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'expired' })
    // This store would withhold the grant for one TTL, whereas a new one does not know of the restart.
    expect(await acquireOrThrow(redisStore(client), key, 'next')).toBeGreaterThan(lease.token)

    await leases.close()
    client.disconnect()
    await server.stop()
  })

  it('while the server is down, acquire fails with StoreError, not with LeaseHeldError', async () => {
    const server = await RedisServer.start()
    const client = new Redis({ port: server.port, maxRetriesPerRequest: 0 })
    client.on('error', () => {})
    const leases = createLeases({ store: redisStore(client) })
    const lease = await leases.acquire('a', { ttlMs: HOUR_MS })

    await server.kill()
    const error = await leases.acquire('b', { waitMs: 300 }).catch((thrown: unknown) => thrown)

    expect(error).toBeInstanceOf(StoreError)
    expect(error).not.toBeInstanceOf(LeaseHeldError)
    expect(lease.held).toBe(true) // its deadline has not passed

    await server.start()
    client.disconnect()
    await leases.close({ drainMs: 100 }).catch(() => {})
    await server.stop()
  })

  it('after its record is evicted, the next renewal reports the lease lost, and the next token is higher', async () => {
    const server = await RedisServer.start('--maxmemory', '3mb', '--maxmemory-policy', 'allkeys-random')
    const client = new Redis({ port: server.port })
    const store = redisStore(client, { allowEviction: true })
    const firstToken = await acquireOrThrow(store, 'a', 'a')

    // The full server evicts random keys, so fill it, and keep writing until it has evicted the record.
    await redisCli(
      server.port,
      'eval',
      "for i = 1, 30000 do redis.call('set', 'filler' .. i, string.rep('x', 100)) end",
      '0',
    ).catch(() => {})
    for (let round = 0; (await store.inspect('a')) !== null && round < 200; round++) {
      for (let i = 0; i < 500; i++) client.set(`more ${round} ${i}`, 'x'.repeat(200)).catch(() => {})
    }

    expect(await store.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).toEqual([{ is: 'lost', reason: 'expired' }])
    expect(await acquireOrThrow(store, 'a', 'b')).toBeGreaterThan(firstToken)

    client.disconnect()
    await server.stop()
  })
})
