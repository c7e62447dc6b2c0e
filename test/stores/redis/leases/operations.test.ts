// The usual operations of Redis lock libraries, on a real server with ioredis and node-redis.

import { describe, expect, it } from 'vitest'
import {
  type ClientOptions,
  createLeases,
  exponential,
  fixed,
  type Grant,
  type Lease,
  LeaseHeldError,
  LeaseLostError,
  type LeaseStore,
  type Leases,
  noRetry,
  type Situation,
  StaleTokenError,
  StoreError,
} from '../../../../src/index.js'
import { redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { redisCli } from '../../../servers/redis.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { HOUR_MS, RedisFixture, uniqueName } from '../harness.js'

/** A store that records each operation that is sent. */
function noting(store: LeaseStore) {
  const calls: { operation: string; key: string | undefined }[] = []
  const note = <T>(operation: string, send: () => Promise<T>, key?: string): Promise<T> => {
    calls.push({ operation, key })
    return send()
  }
  const noted: LeaseStore = {
    ...store,
    acquire: (request, call) => note('acquire', () => store.acquire(request, call)),
    renew: (leases, call) => note('renew', () => store.renew(leases, call)),
    release: (grant, call) => note('release', () => store.release(grant, call)),
    withdraw: (key, claim, call) => note('withdraw', () => store.withdraw(key, claim, call), key),
  }
  return { store: noted, of: (operation: string) => calls.filter((call) => call.operation === operation) }
}

describe.each(['ioredis 6', 'node-redis 6'])('%s', (name) => {
  const bench = RedisFixture.forSuite()
  const kind = getClientKind(name)
  const on = (...command: string[]) => redisCli(bench.port, ...command)
  const full = (key: string) => `holdfast:${key}`

  /** A client as in a process of its own, with its calls to the store, and the proxy of its connection. */
  async function process(options: Partial<ClientOptions> = {}) {
    const proxy = await bench.startProxy()
    const calls = noting(bench.closeAfterSuite(redisStore(await bench.connect(kind, proxy.port))))
    // A call that times out is repeated, and the tests count calls.
    const patient = { ttlMs: 120_000, callTimeoutMs: 20_000, waitMs: 30_000 }
    const leases = createLeases({ store: calls.store, closeStore: false, ...patient, ...options })
    bench.closeAfterSuite({ close: () => leases.close({ drainMs: 0 }).catch(() => {}) })
    await (await leases.acquire(uniqueName())).release()
    return { leases, proxy, calls }
  }

  /** A key that another process holds. */
  async function taken(ttlMs = HOUR_MS) {
    const { leases } = await process()
    return leases.acquire(uniqueName(), { ttlMs })
  }

  it('try once: tryAcquire gives a lease, or null when the key is held, and rejects when Redis fails', async () => {
    const { leases, calls } = await process()
    const { key } = await taken()
    const before = calls.of('acquire').length
    expect(await leases.tryAcquire(key)).toBeNull()
    expect(calls.of('acquire').length - before).toBe(1)
    const lease = await leases.tryAcquire(uniqueName())
    expect(lease?.held).toBe(true)
    await lease?.release()
    await on('config', 'set', 'maxmemory', '1')
    await expect(leases.tryAcquire(uniqueName())).rejects.toBeInstanceOf(StoreError)
    await on('config', 'set', 'maxmemory', '0')
  })

  it.each([
    ['no retries', noRetry, 1, 0],
    ['equal intervals, 3 attempts', fixed({ delayMs: 40, maxAttempts: 3 }), 3, 80],
    ['exponential backoff, 4 attempts', exponential({ minMs: 20, maxMs: 50, jitter: 0, maxAttempts: 4 }), 4, 110],
  ] as const)('lock, with a retry strategy: %s', async (_, retry, attempts, leastMs) => {
    const { leases, calls } = await process()
    const { key } = await taken()
    const before = calls.of('acquire').length
    const startMs = performance.now()
    await expect(leases.acquire(key, { retry, waitMs: 60_000 })).rejects.toBeInstanceOf(LeaseHeldError)
    expect(performance.now() - startMs).toBeGreaterThanOrEqual(leastMs)
    // When the subscription is in place, the client asks once more, since a release just before it would have been
    // missed.
    expect(calls.of('acquire').length - before).toBeGreaterThanOrEqual(attempts)
    expect(calls.of('acquire').length - before).toBeLessThanOrEqual(attempts + (attempts > 1 ? 1 : 0))
  })

  it('lock, with your own retry strategy: it gets the holder or the last error, and can stop', async () => {
    const { leases } = await process()
    const { key } = await taken()
    const seen: Situation[] = []
    const retry = (situation: Situation) => {
      seen.push(situation)
      return seen.length < 2 ? 10 : null
    }
    await expect(leases.acquire(key, { retry })).rejects.toBeInstanceOf(LeaseHeldError)
    expect(seen.map(({ attempt, error }) => [attempt, error])).toEqual([
      [1, undefined],
      [2, undefined],
    ])
    expect(seen[0]?.remainingMs).toBeGreaterThan(30_000)
    seen.length = 0
    await on('replicaof', '127.0.0.1', '1')
    await expect(leases.acquire(uniqueName(), { retry })).rejects.toBeInstanceOf(StoreError)
    await on('replicaof', 'no', 'one')
    expect(seen.map(({ attempt, holder }) => [attempt, holder])).toEqual([
      [1, undefined],
      [2, undefined],
    ])
    expect(seen[1]?.error).toBeInstanceOf(StoreError)
    expect(String(seen[1]?.error)).toContain('READONLY')
  })

  it('an acquire that timed out is repeated, and finds its own lease', async () => {
    const clock = createSkippingClock()
    const { leases, proxy, calls } = await process({ clock })
    const look = await bench.createStore()
    const key = uniqueName()
    proxy.swallowReplies()
    const asked = leases.acquire(key, { ttlMs: HOUR_MS, callTimeoutMs: 60_000, waitMs: HOUR_MS })
    const token = await waitUntil('the grant', async () => (await look.inspect(key))?.token)
    clock.skip(60_000)
    await waitUntil('the next attempt', () => calls.of('acquire').length > 2)
    proxy.heal()
    const lease = await asked
    expect(lease.token).toBe(token)
    expect(await look.inspect(key)).toMatchObject({ changes: 1, claim: lease.grant.claim })
    await lease.release()
  })

  it('a release that timed out is completed in the background, and an answered one is not repeated', async () => {
    const { leases, proxy, calls } = await process()
    const look = await bench.createStore()
    const lease = await leases.acquire(uniqueName(), { ttlMs: 60_000, callTimeoutMs: 600 })
    proxy.hang()
    await lease.release() // never rejects, and ends with the call timeout
    expect(lease.held).toBe(false)
    proxy.heal()
    await waitUntil('the end of the lease', async () => (await look.inspect(lease.key))?.state === 'free')
    const lost = await leases.acquire(uniqueName(), { ttlMs: 60_000 })
    await on('del', full(lost.key))
    await lost.release()
    await lost.release()
    expect(calls.of('release').length).toBe(3) // the first of all, and one for each of these
    expect(calls.of('withdraw').filter(({ key }) => key === lost.key)).toEqual([])
  })

  it('unlock and refresh compare the owner: after its ttl a holder cannot change the lease of the next', async () => {
    const look = await bench.createStore()
    const { leases } = await process()
    const late = await leases.acquire(uniqueName(), { ttlMs: 400, renew: false })
    await waitUntil('the end of the ttl', async () => (await look.inspect(late.key))?.state === 'free')
    const next = await (await process()).leases.acquire(late.key, { ttlMs: 60_000, renew: false })
    await expect(late.renew()).rejects.toBeInstanceOf(LeaseLostError)
    await late.release()
    const record = await look.inspect(late.key)
    expect(record).toMatchObject({ state: 'held', claim: next.grant.claim, token: next.token })
    expect(record?.remainingMs).toBeLessThanOrEqual(60_000)
    await next.renew()
    await next.release()
    expect(next.token).toBeGreaterThan(late.token)
  })

  it('automatic refresh: at an interval, with a timeout, repeated at once after a timeout; renew: false turns it off', async () => {
    const clock = createSkippingClock()
    const { leases, proxy, calls } = await process({ clock })
    const lease = await leases.acquire(uniqueName(), { ttlMs: HOUR_MS, renewEveryMs: 600_000, callTimeoutMs: 120_000 })
    /** Skips, and counts the renewals after a round trip, by which time the timers that were due have fired. */
    const renewalsAfter = async (ms: number) => {
      clock.skip(ms)
      await on('ping')
      return calls.of('renew').length
    }
    proxy.swallowReplies()
    expect(await renewalsAfter(300_000)).toBe(0)
    clock.skip(300_000)
    await waitUntil('a renewal', () => calls.of('renew').length > 0)
    expect(await renewalsAfter(60_000)).toBe(1)
    clock.skip(60_000)
    await waitUntil('its repeat, long before the next interval', () => calls.of('renew').length > 1)
    const leftMs = lease.remainingMs
    proxy.heal()
    await waitUntil('a renewal that is answered', () => lease.remainingMs > leftMs)
    expect(lease.held).toBe(true)
    await lease.release()
    const before = calls.of('renew').length
    const manual = await leases.acquire(uniqueName(), { ttlMs: HOUR_MS, renew: false })
    expect(await renewalsAfter(0.75 * HOUR_MS)).toBe(before)
    expect(await renewalsAfter(0.25 * HOUR_MS)).toBe(before)
    expect(manual.held).toBe(false)
  })

  it('when a lease is lost, its signal interrupts the work, and the fence refuses its late writes', async () => {
    const { leases } = await process()
    const next = await process()
    const fence = redisFence(await bench.connect(kind))
    await fence.install()
    const key = uniqueName()
    const row = `{${key}}:row`
    const steps: string[] = []
    let mine: Grant | undefined
    const work = async ({ grant, signal }: Pick<Lease, 'grant' | 'signal'>) => {
      mine = grant
      await fence.set(grant, row, 'first')
      for (let step = 1; ; step++) {
        signal.throwIfAborted()
        steps.push(`step ${step}`)
        await realSleep(20)
      }
    }
    const compensated = leases.hold(key, { renewEveryMs: 200 }, work).catch(async (error: unknown) => {
      if (!(error instanceof LeaseLostError) || mine === undefined) throw error
      steps.push(`interrupted: ${error.reason}`)
      await waitUntil('the write of the next holder', async () => (await on('get', row)) === 'second')
      const undone = fence.del(mine, row)
      await expect(undone).rejects.toBeInstanceOf(StaleTokenError) // the next has written, so there is nothing to undo
      steps.push('refused')
    })
    await waitUntil('some work', () => steps.length > 2)
    await on('del', full(key))
    const lease = await next.leases.acquire(key)
    await fence.set(lease.grant, row, 'second')
    await compensated
    expect(steps.slice(-2)).toEqual([expect.stringMatching(/^interrupted: (taken|expired)$/), 'refused'])
    expect(await on('get', row)).toBe('second')
    await lease.release()
  })

  it('two-stage locking: of 20 callers in a process one asks Redis, and each gets its own token', async () => {
    const { leases, calls } = await process()
    const other: Leases = (await process()).leases
    const key = uniqueName()
    const first = await other.acquire(key)
    const before = calls.of('acquire').length
    const tokens: number[] = []
    let inside = 0
    const work = async ({ token }: { token: number }) => {
      expect(++inside).toBe(1)
      tokens.push(token)
      await realSleep(5)
      inside--
    }
    const all = Array.from({ length: 20 }, () => leases.hold(key, work))
    await waitUntil('the first to wait', () => calls.of('acquire').length > before)
    await realSleep(300)
    expect(calls.of('acquire').length - before).toBeLessThan(10) // not twenty, although it polls each second
    const beforeRelease = calls.of('acquire').length
    await first.release()
    await Promise.all(all)
    expect(tokens).toHaveLength(20)
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens)
    expect(new Set(tokens).size).toBe(20)
    expect(calls.of('acquire').length - beforeRelease).toBeLessThan(25)
  })

  it('sharing a result: ten callers of coalesce get the result of one run', async () => {
    const { leases } = await process()
    const key = uniqueName()
    let runs = 0
    const results = await Promise.all(Array.from({ length: 10 }, () => leases.coalesce(key, async () => ++runs)))
    expect(results).toEqual(results.map(() => 1))
    expect(runs).toBe(1)
  })
})
