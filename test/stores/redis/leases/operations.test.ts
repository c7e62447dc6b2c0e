// The features that Redis lock libraries usually offer, such as retries, automatic renewal and safe release. They are
// tested through the public client on a real server, with ioredis and node-redis.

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

/** Wraps a store, and records the operations that are called on it. Only withdrawals are recorded with their key. */
function spyOnStore(store: LeaseStore) {
  const calls: { operation: string; key: string | undefined }[] = []
  const record = <T>(operation: string, send: () => Promise<T>, key?: string): Promise<T> => {
    calls.push({ operation, key })
    return send()
  }
  const spiedStore: LeaseStore = {
    ...store,
    acquire: (request, call) => record('acquire', () => store.acquire(request, call)),
    renew: (leases, call) => record('renew', () => store.renew(leases, call)),
    release: (grant, call) => record('release', () => store.release(grant, call)),
    withdraw: (key, claim, call) => record('withdraw', () => store.withdraw(key, claim, call), key),
  }
  return { store: spiedStore, callsTo: (operation: string) => calls.filter((call) => call.operation === operation) }
}

describe.each(['ioredis 6', 'node-redis 6'])('%s', (clientName) => {
  const fixture = RedisFixture.forSuite()
  const kind = getClientKind(clientName)
  const sendCommand = (...command: string[]) => redisCli(fixture.port, ...command)
  const redisKey = (key: string) => `holdfast:${key}`

  /**
   * Starts a client with its own store, connection and proxy, as a separate process would have. It has already made one
   * acquire and one release to warm up, which `callsTo` includes.
   */
  async function startClient(options: Partial<ClientOptions> = {}) {
    const proxy = await fixture.startProxy()
    const { store, callsTo } = spyOnStore(fixture.closeAfterSuite(redisStore(await fixture.connect(kind, proxy.port))))
    // A call that timed out would be retried, and the tests count calls.
    const longTimeouts = { ttlMs: 120_000, callTimeoutMs: 20_000, waitMs: 30_000 }
    const leases = createLeases({ store, closeStore: false, ...longTimeouts, ...options })
    fixture.closeAfterSuite({ close: () => leases.close({ drainMs: 0 }).catch(() => {}) })

    await (await leases.acquire(uniqueName())).release()
    return { leases, proxy, callsTo }
  }

  async function acquireInAnotherClient(ttlMs = HOUR_MS) {
    const { leases } = await startClient()
    return leases.acquire(uniqueName(), { ttlMs })
  }

  it('tryAcquire returns null for a held key and a lease for a free key, and rejects if Redis fails', async () => {
    const { leases, callsTo } = await startClient()
    const { key: heldKey } = await acquireInAnotherClient()

    const acquiresBefore = callsTo('acquire').length
    expect(await leases.tryAcquire(heldKey)).toBeNull()
    expect(callsTo('acquire').length - acquiresBefore).toBe(1)

    const lease = await leases.tryAcquire(uniqueName())
    expect(lease?.held).toBe(true)
    await lease?.release()

    await sendCommand('config', 'set', 'maxmemory', '1') // the server now rejects new leases
    await expect(leases.tryAcquire(uniqueName())).rejects.toBeInstanceOf(StoreError)
    await sendCommand('config', 'set', 'maxmemory', '0')
  })

  // The last number is the sum of the delays: 40 + 40, and 20 + 40 + 50.
  it.each([
    ['no retries', noRetry, 1, 0],
    ['equal intervals, 3 attempts', fixed({ delayMs: 40, maxAttempts: 3 }), 3, 80],
    ['exponential backoff, 4 attempts', exponential({ minMs: 20, maxMs: 50, jitter: 0, maxAttempts: 4 }), 4, 110],
  ] as const)(
    'acquire gives up on a held key as its retry strategy says: %s',
    async (_, retry, attempts, totalDelayMs) => {
      const { leases, callsTo } = await startClient()
      const { key } = await acquireInAnotherClient()
      const acquiresBefore = callsTo('acquire').length
      const startMs = performance.now()

      await expect(leases.acquire(key, { retry, waitMs: 60_000 })).rejects.toBeInstanceOf(LeaseHeldError)

      expect(performance.now() - startMs).toBeGreaterThanOrEqual(totalDelayMs)
      const acquireCount = callsTo('acquire').length - acquiresBefore
      expect(acquireCount).toBeGreaterThanOrEqual(attempts)
      // A waiter makes one extra attempt once it has subscribed, since it would have missed a release just before that.
      expect(acquireCount).toBeLessThanOrEqual(attempts + (attempts > 1 ? 1 : 0))
    },
  )

  it("a custom retry strategy receives the holder's remaining time or the last error, and can give up", async () => {
    const { leases } = await startClient()
    const { key } = await acquireInAnotherClient()
    const situations: Situation[] = []
    const retryOnce = (situation: Situation) => {
      situations.push(situation)
      return situations.length < 2 ? 10 : null
    }

    await expect(leases.acquire(key, { retry: retryOnce })).rejects.toBeInstanceOf(LeaseHeldError)
    expect(situations.map(({ attempt, error }) => [attempt, error])).toEqual([
      [1, undefined],
      [2, undefined],
    ])
    expect(situations[0]?.remainingMs).toBeGreaterThan(30_000)

    situations.length = 0
    await sendCommand('replicaof', '127.0.0.1', '1') // as a replica, the server rejects writes
    await expect(leases.acquire(uniqueName(), { retry: retryOnce })).rejects.toBeInstanceOf(StoreError)
    await sendCommand('replicaof', 'no', 'one')
    expect(situations.map(({ attempt, holder }) => [attempt, holder])).toEqual([
      [1, undefined],
      [2, undefined],
    ])
    expect(situations[1]?.error).toBeInstanceOf(StoreError)
    expect(String(situations[1]?.error)).toContain('READONLY')
  })

  it('an acquire that timed out is retried, and gets the lease that its first attempt was granted', async () => {
    const clock = createSkippingClock()
    const { leases, proxy, callsTo } = await startClient({ clock })
    const directStore = await fixture.createStore()
    const key = uniqueName()

    // The server grants the lease, the proxy discards the reply, and the clock skips to the call's timeout.
    proxy.swallowReplies()
    const acquiring = leases.acquire(key, { ttlMs: HOUR_MS, callTimeoutMs: 60_000, waitMs: HOUR_MS })
    const token = await waitUntil('the grant', async () => (await directStore.inspect(key))?.token)
    clock.skip(60_000)
    await waitUntil('the next attempt', () => callsTo('acquire').length > 2) // after the warm-up and the first attempt
    proxy.heal()
    const lease = await acquiring

    expect(lease.token).toBe(token)
    expect(await directStore.inspect(key)).toMatchObject({ changes: 1, claim: lease.grant.claim })
    await lease.release()
  })

  it('a release that timed out is completed in the background, and one that got a reply is not retried', async () => {
    const { leases, proxy, callsTo } = await startClient()
    const directStore = await fixture.createStore()
    const lease = await leases.acquire(uniqueName(), { ttlMs: 60_000, callTimeoutMs: 600 })

    proxy.hang()
    await lease.release() // never rejects, and returns at the call timeout
    expect(lease.held).toBe(false)
    // Healing the proxy also delivers the original release, so a free key alone would not prove the background work.
    await waitUntil('the withdrawal', () => callsTo('withdraw').some(({ key }) => key === lease.key))
    proxy.heal()
    await waitUntil('the end of the lease', async () => (await directStore.inspect(lease.key))?.state === 'free')

    // This release gets a reply, although the reply says that the lease is gone.
    const deletedLease = await leases.acquire(uniqueName(), { ttlMs: 60_000 })
    await sendCommand('del', redisKey(deletedLease.key))
    await deletedLease.release()
    await deletedLease.release()
    expect(callsTo('release').length).toBe(3) // the warm-up, and one for each lease
    expect(callsTo('withdraw').filter(({ key }) => key === deletedLease.key)).toEqual([])
  })

  it("a holder whose TTL has passed can neither renew nor release the next holder's lease", async () => {
    const directStore = await fixture.createStore()
    const { leases } = await startClient()
    const expiredLease = await leases.acquire(uniqueName(), { ttlMs: 400, renew: false })
    const { key } = expiredLease
    await waitUntil('the end of the ttl', async () => (await directStore.inspect(key))?.state === 'free')
    const nextLease = await (await startClient()).leases.acquire(key, { ttlMs: 60_000, renew: false })

    await expect(expiredLease.renew()).rejects.toBeInstanceOf(LeaseLostError)
    await expiredLease.release()

    const record = await directStore.inspect(key)
    expect(record).toMatchObject({ state: 'held', claim: nextLease.grant.claim, token: nextLease.token })
    expect(record?.remainingMs).toBeLessThanOrEqual(60_000)
    await nextLease.renew()
    await nextLease.release()
    expect(nextLease.token).toBeGreaterThan(expiredLease.token)
  })

  it('a lease is renewed at its interval and again right after a timeout, but never with renew: false', async () => {
    const clock = createSkippingClock()
    const { leases, proxy, callsTo } = await startClient({ clock })
    const lease = await leases.acquire(uniqueName(), { ttlMs: HOUR_MS, renewEveryMs: 600_000, callTimeoutMs: 120_000 })
    /** Waits for a round trip before it counts, so that the timers that were due have fired. */
    const skipAndCountRenewals = async (ms: number) => {
      clock.skip(ms)
      await sendCommand('ping')
      return callsTo('renew').length
    }

    // The first renewal is sent after the whole interval, not after half of it. Its reply is lost.
    proxy.swallowReplies()
    expect(await skipAndCountRenewals(300_000)).toBe(0)
    clock.skip(300_000)
    await waitUntil('a renewal', () => callsTo('renew').length > 0)

    // It is retried after the whole call timeout, not after half of it.
    expect(await skipAndCountRenewals(60_000)).toBe(1)
    clock.skip(60_000)
    await waitUntil('the retry, long before the next interval', () => callsTo('renew').length > 1)

    const remainingBeforeMs = lease.remainingMs
    proxy.heal()
    await waitUntil('a confirmed renewal', () => lease.remainingMs > remainingBeforeMs)
    expect(lease.held).toBe(true)
    await lease.release()

    const renewalsBefore = callsTo('renew').length
    const unrenewedLease = await leases.acquire(uniqueName(), { ttlMs: HOUR_MS, renew: false })
    expect(await skipAndCountRenewals(0.75 * HOUR_MS)).toBe(renewalsBefore)
    expect(await skipAndCountRenewals(0.25 * HOUR_MS)).toBe(renewalsBefore)
    expect(unrenewedLease.held).toBe(false)
  })

  // The first holder writes a row and keeps working. Its record is deleted, and a second holder overwrites the row. The
  // first holder is interrupted, waits for that write, and then tries to undo its own write.
  it('when a lease is lost, its signal interrupts the work, and the fence rejects its stale writes', async () => {
    const { leases } = await startClient()
    const nextClient = await startClient()
    const fence = redisFence(await fixture.connect(kind))
    await fence.install()
    const key = uniqueName()
    const row = `{${key}}:row`

    const log: string[] = []
    let firstGrant: Grant | undefined
    const work = async ({ grant, signal }: Pick<Lease, 'grant' | 'signal'>) => {
      firstGrant = grant
      await fence.set(grant, row, 'first')
      for (let step = 1; ; step++) {
        signal.throwIfAborted()
        log.push(`step ${step}`)
        await realSleep(20)
      }
    }
    const firstHolderDone = leases.hold(key, { renewEveryMs: 200 }, work).catch(async (error: unknown) => {
      if (!(error instanceof LeaseLostError) || firstGrant === undefined) throw error
      log.push(`interrupted: ${error.reason}`)
      await waitUntil('the write of the next holder', async () => (await sendCommand('get', row)) === 'second')
      await expect(fence.del(firstGrant, row)).rejects.toBeInstanceOf(StaleTokenError)
      log.push('refused')
    })
    await waitUntil('some work', () => log.length > 2)

    await sendCommand('del', redisKey(key))
    const nextLease = await nextClient.leases.acquire(key)
    await fence.set(nextLease.grant, row, 'second')
    await firstHolderDone

    expect(log.slice(-2)).toEqual([expect.stringMatching(/^interrupted: (taken|expired)$/), 'refused'])
    expect(await sendCommand('get', row)).toBe('second')
    await nextLease.release()
  })

  it('20 callers in one process queue locally instead of all polling Redis, and each gets its own token', async () => {
    const { leases, callsTo } = await startClient()
    const otherLeases: Leases = (await startClient()).leases
    const key = uniqueName()
    const blockingLease = await otherLeases.acquire(key)
    const acquiresBefore = callsTo('acquire').length

    const tokens: number[] = []
    let activeHolders = 0
    const work = async ({ token }: { token: number }) => {
      expect(++activeHolders).toBe(1)
      tokens.push(token)
      await realSleep(5)
      activeHolders--
    }
    const holds = Array.from({ length: 20 }, () => leases.hold(key, work))
    await waitUntil('the first to wait', () => callsTo('acquire').length > acquiresBefore)
    await realSleep(300)
    // Far fewer than twenty, with room for the first caller, which polls every second.
    expect(callsTo('acquire').length - acquiresBefore).toBeLessThan(10)

    const acquiresBeforeRelease = callsTo('acquire').length
    await blockingLease.release()
    await Promise.all(holds)

    expect(tokens).toHaveLength(20)
    expect([...tokens].sort((a, b) => a - b)).toEqual(tokens)
    expect(new Set(tokens).size).toBe(20)
    expect(callsTo('acquire').length - acquiresBeforeRelease).toBeLessThan(25) // about one for each caller
  })

  it('ten concurrent callers of coalesce get the result of one run', async () => {
    const { leases } = await startClient()
    const key = uniqueName()
    let runs = 0

    const results = await Promise.all(Array.from({ length: 10 }, () => leases.coalesce(key, async () => ++runs)))

    expect(results).toEqual(results.map(() => 1))
    expect(runs).toBe(1)
  })
})
