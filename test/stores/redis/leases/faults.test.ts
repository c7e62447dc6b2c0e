// Faults of one server and of the network, on real servers behind a proxy: a kill, a server that hangs, lost replies,
// lost records, lost scripts.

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
  const bench = RedisFixture.forSuite()
  const on = (...command: string[]) => redisCli(bench.port, ...command)

  /** A client whose connection goes through a proxy, and one that goes straight. */
  async function through() {
    const proxy = await bench.startProxy()
    const near = bench.closeAfterSuite(redisStore(await bench.connect(kind, proxy.port)))
    return { proxy, near, far: await bench.createStore({}, kind) }
  }

  it('every operation works after SCRIPT FLUSH', async () => {
    const store = await bench.createStore({}, kind)
    const key = uniqueName()
    const flushed = async <T>(work: Promise<T> | (() => Promise<T>)) => {
      await on('script', 'flush')
      return await (typeof work === 'function' ? work() : work)
    }
    await flushed(() => acquireOrThrow(store, key, 'a'))
    expect(await flushed(() => store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))).toMatchObject([{ is: 'renewed' }])
    expect(await flushed(() => store.inspect(key))).toMatchObject({ claim: 'a' })
    expect(await flushed(() => store.revoke(key))).toMatchObject({ claim: 'a' })
    await flushed(() => store.withdraw(key, 'a'))
    await flushed(() => acquireOrThrow(store, key, 'b'))
    expect(await flushed(() => store.release(makeGrant(key, 'b')))).toEqual({ is: 'released' })
    expect(await flushed(() => store.prune({ olderThanMs: 0 }))).toBeGreaterThanOrEqual(0)
    const keys = Array.from({ length: 5 }, () => uniqueName())
    await flushed(() => Promise.all(keys.map((one) => acquireOrThrow(store, one, 'a'))))
  })

  it('a holder whose record is lost learns it at its next renewal, and the next token is bigger', async () => {
    const store = await bench.createStore({}, kind)
    const client = createLeases({ store, closeStore: false })
    const key = uniqueName()
    const lease = await client.acquire(key, { ttlMs: 30_000 })
    await on('flushall')
    await expect(lease.renew()).rejects.toMatchObject({ reason: 'expired' })
    expect(lease.signal.reason).toBeInstanceOf(LeaseLostError)
    const next = await client.acquire(key)
    expect(next.token).toBeGreaterThan(lease.token)
    await next.release()
    await client.close()
  })

  it('an acquire, a renewal and a release whose replies are lost succeed when they are repeated', async () => {
    const { proxy, near, far } = await through()
    const key = uniqueName()
    await acquireOrThrow(near, uniqueName(), 'warm')

    proxy.swallowReplies()
    const lost = near.acquire(makeAcquireRequest(key, 'a')).catch((error: unknown) => error)
    const token = await waitUntil('the grant', async () => (await far.inspect(key))?.token)
    proxy.heal()
    await lost // it is rejected, or the driver repeats it
    expect(await acquireOrThrow(near, key, 'a')).toBe(token)

    proxy.swallowReplies()
    const renewal = near.renew([{ key, claim: 'a', ttlMs: 2 * HOUR_MS }]).catch((error: unknown) => error)
    await waitUntil('the renewal', async () => ((await far.inspect(key))?.remainingMs ?? 0) > 1.5 * HOUR_MS)
    proxy.heal()
    await renewal
    expect(await near.renew([{ key, claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    proxy.swallowReplies()
    const release = near.release(makeGrant(key, 'a')).catch((error: unknown) => error)
    await waitUntil('the release', async () => (await far.inspect(key))?.state === 'free')
    proxy.heal()
    await release
    expect(await near.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
  })

  it('an acquire during which the connection breaks has an unknown outcome, unless the driver repeats it', async () => {
    const { proxy, near } = await through()
    await acquireOrThrow(near, uniqueName(), 'warm')
    proxy.hang()
    const asked = near.acquire(makeAcquireRequest(uniqueName(), 'a')).catch((error: unknown) => error)
    proxy.cut()
    proxy.heal()
    const answer = await asked
    if (answer instanceof Error) expect(answer).toMatchObject({ outcome: 'unknown' })
    else expect(answer).toMatchObject({ is: 'granted' })
  })

  it('a handover whose reply is lost succeeds when it is repeated, and leaves one holder', async () => {
    const { proxy, near, far } = await through()
    const key = uniqueName()
    const first = await acquireOrThrow(near, key, 'a')
    proxy.swallowReplies()
    const lost = near.acquire(makeAcquireRequest(key, 'b', { replaces: 'a' })).catch((error: unknown) => error)
    await waitUntil('the handover', async () => (await far.inspect(key))?.claim === 'b')
    proxy.heal()
    await lost
    expect(await acquireOrThrow(near, key, 'b', { replaces: 'a' })).toBeGreaterThan(first)
    expect(await far.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'held', holder: 'holder of b' })
    expect(await far.acquire(makeAcquireRequest(key, 'a'))).toMatchObject({ because: 'ended' })
  })

  it('when the server hangs during a hold, the signal aborts at the deadline', async () => {
    const { proxy, near } = await through()
    const clock = createSkippingClock()
    const client = createLeases({ store: near, closeStore: false, clock })
    const lease = await client.acquire(uniqueName(), { ttlMs: HOUR_MS, marginMs: 300_000 })
    proxy.hang()
    clock.skip(HOUR_MS - 300_000)
    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    expect(lease.held).toBe(false)
    proxy.heal()
    await client.close()
  })

  it('a release while the next client in the queue subscribes wakes that client', async () => {
    const client = await bench.connect(kind)
    const listens = await bench.startProxy()
    kind.routeWakeUpsThrough(client, listens.port)
    listens.slow(10) // a subscription reaches the server after 10 ms, and is confirmed after 20 ms
    for (let releaseAfterMs = 0; releaseAfterMs <= 30; releaseAfterMs += 5) {
      const [holder, waiter] = [redisStore(client), bench.closeAfterSuite(redisStore(client))]
      const key = uniqueName()
      await acquireOrThrow(holder, key, 'a')
      const asks = makeAcquireRequest(key, 'b', { queue: { pollMs: HOUR_MS } })
      expect(await waiter.acquire(asks)).toMatchObject({ is: 'held' })
      const wakeUps = waiter.watch(key, { claim: 'b', signal: new AbortController().signal })
      // Asks when it is woken, and never by itself: a wake-up that is lost is waited for until the test times out.
      const waiting = (async () => {
        for await (const _ of wakeUps) if ((await waiter.acquire(asks)).is === 'granted') return
      })()
      await realSleep(releaseAfterMs)
      await holder.release(makeGrant(key, 'a'))
      await waiting
    }
  })
})

describe('one server', () => {
  it('after a restart without data the holder learns of its loss, and the next token is bigger', async () => {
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
    const next = await leases.acquire(key)
    expect(next.token).toBeGreaterThan(lease.token)
    await next.release()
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
    expect(lease.held).toBe(true) // its deadline is not over
    await server.start()
    client.disconnect()
    await leases.close({ drainMs: 100 }).catch(() => {})
    await server.stop()
  })

  it('a holder whose record is evicted learns it at its next renewal, and the next token is bigger', async () => {
    const server = await RedisServer.start('--maxmemory', '3mb', '--maxmemory-policy', 'allkeys-random')
    const client = new Redis({ port: server.port })
    const store = redisStore(client)
    const token = await acquireOrThrow(store, 'a', 'a')
    await redisCli(
      server.port,
      'eval',
      "for i = 1, 30000 do redis.call('set', 'filler' .. i, string.rep('x', 100)) end",
      '0',
    ).catch(() => {})
    for (let i = 0; (await store.inspect('a')) !== null && i < 200; i++) {
      for (let n = 0; n < 500; n++) client.set(`more ${i} ${n}`, 'x'.repeat(200)).catch(() => {})
    }
    expect(await store.renew([{ key: 'a', claim: 'a', ttlMs: 1_000 }])).toEqual([{ is: 'lost', reason: 'expired' }])
    expect(await acquireOrThrow(store, 'a', 'b')).toBeGreaterThan(token)
    client.disconnect()
    await server.stop()
  })
})
