// @module-tag isolated
// `cache.waitForInvalidations()` and a serverless function's writes, in virtual time: what they wait for, and when they
// give up.
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { type CacheBackend, StoreFullError } from '../../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import type { CacheOptions } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { deferred } from '../../../src/core/deferred.js'
import { ClosedError, StoreError } from '../../../src/core/errors.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { Gate, openCache, Table, versionOf } from '../helpers.js'

/** The connection retries every 100 ms, and the wait notices the result within 50 ms. */
const ONE_RETRY_MS = 150

const succeed = async (): Promise<void> => {}
const refuse = () => Promise.reject(new Error('connection refused'))
const denyPermission = () => Promise.reject(new StoreError('NOPERM', { outcome: 'none', permanent: true }))
const rejectAsClosed = () => Promise.reject(new ClosedError('the client is closed'))

/** Each store call of `cache` first passes `network.beforeCall`. `otherInstance` reaches the same store directly. */
function setUp(options: CacheOptions = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const store: CacheBackend = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const network = { beforeCall: succeed as (method: string) => Promise<void>, isClientClosed: false }
  const remoteStore = new Proxy(store, {
    get(_, member: keyof CacheBackend) {
      if (member === 'isClientClosed') return network.isClientClosed
      const method = store[member]
      if (typeof method !== 'function') return method
      return (...args: unknown[]) =>
        (network.isClientClosed ? rejectAsClosed() : network.beforeCall(member)).then(() =>
          Reflect.apply(method, store, args),
        )
    },
  })
  const cache = openCache({ store: remoteStore, clock, storeTimeoutMs: 500, ...options })

  /** Starts the wait before it returns, and advances the clock until the wait ends. */
  async function timeWait(): Promise<{ result: boolean; waitedMs: number }> {
    const startedAtMs = clock.monoMs()
    const result = await clock.advanceUntil(cache.waitForInvalidations())
    return { result, waitedMs: clock.monoMs() - startedAtMs }
  }

  return {
    clock,
    table,
    network,
    cache,
    timeWait,
    rows: cache.namespace('rows', { load: table.load }),
    strongRows: cache.namespace('strong', { load: table.load, consistency: 'strong' }),
    otherInstance: openCache({ store, clock }).namespace('rows', { load: table.load }),
  }
}

describe('where invalidations are deferred', () => {
  it('the wait returns false immediately inside a transaction', async () => {
    const { cache, timeWait } = setUp()
    expect(await cache.transaction(timeWait)).toEqual({ result: false, waitedMs: 0 })
  })

  it('the wait returns false immediately inside update, even if an invalidation is queued', async () => {
    const { network, rows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.invalidate(1)

    expect(await rows.update(2, timeWait)).toEqual({ result: false, waitedMs: 0 })
  })

  it('the wait returns false immediately inside an ambient transaction', async () => {
    const transaction = {}
    const { timeWait } = setUp({ ambientTransactions: { current: () => transaction, onEnd() {} } })
    expect(await timeWait()).toEqual({ result: false, waitedMs: 0 })
  })

  it('the wait returns false inside a handler of follow', async () => {
    const { clock, cache } = setUp()
    const resultInHandler = deferred<boolean>()
    async function* changes() {
      yield { table: 'rows', row: { id: 1 } }
    }

    await cache.follow(changes(), { rows: async () => resultInHandler.resolve(await cache.waitForInvalidations()) })

    expect(await clock.advanceUntil(resultInHandler.promise)).toBe(false)
  })

  it('the wait returns false instead of rejecting if ambientTransactions throws', async () => {
    const current = (): never => {
      throw new Error('no ORM context')
    }
    const { timeWait } = setUp({ ambientTransactions: { current, onEnd() {} } })

    expect(await timeWait()).toEqual({ result: false, waitedMs: 0 })
  })
})

describe('with nothing pending', () => {
  it('the wait returns true immediately after a delivered write, and does not call the store', async () => {
    const { clock, network, rows, timeWait } = setUp()
    await rows.update(1, succeed)
    await clock.settle()
    const calls: string[] = []
    network.beforeCall = async (method) => void calls.push(method)

    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
    expect(calls).toEqual([])
  })

  it('the wait returns true immediately if an outage has hit only reads', async () => {
    const { network, cache, rows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.get(1)

    expect(cache.eventTypes()).toEqual(['store-down'])
    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })

  it('a write that failed in an earlier outage does not cause a wait in the next one', async () => {
    const { network, rows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.invalidate(1)
    network.beforeCall = succeed
    await timeWait()

    network.beforeCall = refuse
    await rows.get(1)

    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })

  it('a strong write that failed without an outage does not cause a wait', async () => {
    const { network, strongRows, clock, timeWait } = setUp()
    network.beforeCall = async (method) => {
      if (method === 'beginWrite') throw new StoreFullError('OOM', { outcome: 'none' })
    }
    await expect(strongRows.update(1, succeed)).rejects.toThrow('OOM')
    await clock.settle()

    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })

  it('the wait returns true without a timer in an in-memory cache', async () => {
    // This clock never advances, so a wait on a timer would hang.
    const cache = openCache({ clock: new VirtualClock() })
    void cache.invalidateTag('org:7')

    expect(await cache.waitForInvalidations()).toBe(true)
  })
})

describe('with a pending write', () => {
  it('the wait returns true once a queued invalidation is delivered, and other instances read the new row', async () => {
    const { clock, table, network, rows, otherInstance, timeWait } = setUp()
    await otherInstance.get(1)
    network.beforeCall = refuse
    await rows.update(1, async () => table.write(1))
    clock.setTimer(3_000, () => {
      network.beforeCall = succeed
    })

    const { result, waitedMs } = await timeWait()

    expect(result).toBe(true)
    expect(waitedMs).toBeLessThanOrEqual(3_000 + ONE_RETRY_MS)
    expect(await versionOf(otherInstance.get(1))).toBe(2)
  })

  it('the wait returns false after 10 seconds, and a later wait still delivers the invalidation', async () => {
    const { table, network, rows, otherInstance, timeWait } = setUp()
    await otherInstance.get(1)
    network.beforeCall = refuse
    await rows.update(1, async () => table.write(1))
    expect(await timeWait()).toEqual({ result: false, waitedMs: 10_000 })

    network.beforeCall = succeed

    expect(await timeWait()).toMatchObject({ result: true })
    expect(await versionOf(otherInstance.get(1))).toBe(2)
  })

  it('the wait continues after the queue is delivered, until the store is up', async () => {
    const { clock, network, cache, rows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.invalidate(1)
    network.beforeCall = (method) => (method === 'probe' ? sleep(clock, 300) : succeed())

    expect(await timeWait()).toMatchObject({ result: true })
    expect(cache.eventTypes()).toContain('store-up')
  })

  it('the wait covers an invalidation that is being sent, but not one that begins later', async () => {
    const { clock, network, rows, timeWait } = setUp({ storeTimeoutMs: 60_000 })
    network.beforeCall = () => sleep(clock, 200)
    void rows.invalidate(1)

    const waiting = timeWait()
    const laterDelivery = new Gate()
    network.beforeCall = laterDelivery.wait
    void rows.invalidate(2)
    const { result, waitedMs } = await waiting
    laterDelivery.open()

    expect(result).toBe(true)
    expect(waitedMs).toBeGreaterThanOrEqual(200)
  })

  it('the wait returns false if an invalidation that is being sent times out and stays queued', async () => {
    const { network, rows, timeWait } = setUp()
    network.beforeCall = new Gate().wait
    void rows.invalidate(1)

    expect(await timeWait()).toEqual({ result: false, waitedMs: 10_000 })
  })

  it('the wait covers the reconnection after a rejected strong write that has queued nothing', async () => {
    const { network, rows, strongRows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.get(1)
    await expect(strongRows.update(1, succeed)).rejects.toThrow(StoreError)

    network.beforeCall = succeed

    expect(await timeWait()).toMatchObject({ result: true })
    expect(await strongRows.update(1, async () => 'written')).toBe('written')
  })

  it('only the wait keeps the process alive during an outage', async () => {
    const { clock, network, cache, rows } = setUp()
    network.beforeCall = refuse
    await rows.invalidate(1)
    expect(clock.keepsAlive).toBe(false)

    const waiting = cache.waitForInvalidations()
    await clock.advance(5_000)
    expect(clock.keepsAlive).toBe(true)

    await clock.advanceUntil(waiting)
    expect(clock.keepsAlive).toBe(false)
  })
})

describe('after a permanent error', () => {
  it.each([
    { cause: 'a missing permission', fault: { beforeCall: denyPermission } },
    { cause: 'a closed client', fault: { isClientClosed: true } },
  ])('the wait returns false when the next retry fails because of $cause', async ({ fault }) => {
    const { network, rows, timeWait } = setUp()
    Object.assign(network, fault)
    await rows.invalidate(1)

    const { result, waitedMs } = await timeWait()

    expect(result).toBe(false)
    expect(waitedMs).toBeGreaterThanOrEqual(100)
    expect(waitedMs).toBeLessThanOrEqual(ONE_RETRY_MS)
  })

  it('the wait returns true if the cause was fixed after earlier retries had failed', async () => {
    const { clock, network, rows, timeWait } = setUp()
    network.beforeCall = denyPermission
    await rows.invalidate(1)
    await clock.advance(1_000)

    network.beforeCall = succeed

    expect(await timeWait()).toMatchObject({ result: true })
  })

  it('the wait ignores the permanent error of a retry that was sent before the wait began', async () => {
    const { clock, network, rows, timeWait } = setUp()
    network.beforeCall = denyPermission
    await rows.invalidate(1)

    // The first retry is sent after 100 ms, and its error arrives only after the wait has begun.
    const response = new Gate()
    network.beforeCall = () => response.wait().then(denyPermission)
    await clock.advance(100)

    network.beforeCall = succeed
    const waiting = timeWait()
    response.open()

    expect(await waiting).toMatchObject({ result: true })
  })

  it('after a closed client has rejected a strong write, the wait returns false until the client opens', async () => {
    const { network, rows, strongRows, timeWait } = setUp()
    network.isClientClosed = true
    await rows.get(1)
    await expect(strongRows.update(1, succeed)).rejects.toThrow(StoreError)
    // With an empty queue and a closed client, the connection makes no retry that the wait could observe.
    expect(await timeWait()).toEqual({ result: false, waitedMs: 0 })

    network.isClientClosed = false

    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })
})

describe('during and after close', () => {
  it('the wait returns true once close has delivered the queue', async () => {
    const { clock, table, network, cache, rows, otherInstance, timeWait } = setUp()
    await otherInstance.get(1)
    network.beforeCall = refuse
    await rows.update(1, async () => table.write(1))
    const closing = cache.close()
    await clock.advance(5_000)

    network.beforeCall = succeed

    expect(await timeWait()).toMatchObject({ result: true })
    expect(await versionOf(otherInstance.get(1))).toBe(2)
    await closing
    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })

  it('the wait returns false as soon as close gives up', async () => {
    const { clock, network, cache, rows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.invalidate(1)
    const closeError = cache.close().catch((error: unknown) => error)
    await clock.advance(5_000)

    const { result, waitedMs } = await timeWait()

    expect(result).toBe(false)
    expect(cache.eventTypes()).toContain('invalidations-lost')
    expect(waitedMs).toBeLessThanOrEqual(5_000)
    expect(await closeError).toBeInstanceOf(StoreError)
    expect(await timeWait()).toEqual({ result: false, waitedMs: 0 })
  })

  it('after close, the wait does not expect a reconnection for a rejected strong write', async () => {
    const { network, cache, rows, strongRows, timeWait } = setUp()
    network.beforeCall = refuse
    await rows.get(1)
    await expect(strongRows.update(1, succeed)).rejects.toThrow(StoreError)

    await cache.close()

    expect(await timeWait()).toEqual({ result: true, waitedMs: 0 })
  })
})

describe('a write whose invalidation is queued', () => {
  function setUpOutage(variable?: string) {
    onTestFinished(() => void vi.unstubAllEnvs())
    for (const name of ['AWS_LAMBDA_FUNCTION_NAME', 'VERCEL', 'K_SERVICE'])
      vi.stubEnv(name, name === variable ? 'set' : undefined)
    const fixture = setUp()
    const { clock, network } = fixture
    network.beforeCall = refuse

    async function measureMs(write: () => Promise<unknown>): Promise<number> {
      const startedAtMs = clock.monoMs()
      await clock.advanceUntil(write())
      return clock.monoMs() - startedAtMs
    }
    const recoverAfter = (delayMs: number) => clock.setTimer(delayMs, () => (network.beforeCall = succeed))
    return { ...fixture, measureMs, recoverAfter }
  }

  it.each([
    ['AWS_LAMBDA_FUNCTION_NAME', 'update'],
    ['VERCEL', 'invalidate'],
    ['K_SERVICE', 'transaction'],
  ] as const)('with %s, %s returns only when other instances see the write', async (variable, method) => {
    const { clock, table, cache, rows, otherInstance, recoverAfter } = setUpOutage(variable)
    await clock.advanceUntil(otherInstance.get(1))
    table.write(1)
    const writes = {
      update: () => rows.update(1, succeed),
      invalidate: () => rows.invalidate(1),
      transaction: () => cache.transaction(() => rows.invalidate(1)),
    }
    recoverAfter(700)

    await clock.advanceUntil(writes[method]())

    expect(await clock.advanceUntil(versionOf(otherInstance.get(1)))).toBe(2)
  })

  it('does not wait on a server', async () => {
    const { rows, measureMs } = setUpOutage()

    expect(await measureMs(() => rows.update(1, succeed))).toBe(0)
  })

  it('waits for 1.5 seconds in a long outage, and then not again for 30 seconds', async () => {
    const { clock, rows, measureMs } = setUpOutage('VERCEL')
    const write = () => rows.update(1, succeed)
    expect(await measureMs(write)).toBeCloseTo(1_500)

    await clock.advance(29_000)
    expect(await measureMs(write)).toBe(0)

    await clock.advance(1_001)
    expect(await measureMs(write)).toBeCloseTo(1_500)
  })

  it.each(['its own', 'another'])('waits only after the end of a transaction of %s cache', async (whose) => {
    const { clock, cache, rows, measureMs } = setUpOutage('VERCEL')
    const outerCache = whose === 'another' ? openCache({ clock }) : cache
    const startedAtMs = clock.monoMs()
    let committedAtMs = 0

    const totalMs = await measureMs(() =>
      outerCache.transaction(() => rows.update(1, succeed).then(() => (committedAtMs = clock.monoMs()))),
    )

    expect(committedAtMs).toBe(startedAtMs)
    expect(totalMs).toBeCloseTo(1_500)
  })

  it('gives the store time to recover after it has rejected a strong write', async () => {
    const { clock, strongRows, recoverAfter } = setUpOutage('VERCEL')
    recoverAfter(700)

    await expect(clock.advanceUntil(strongRows.update(1, succeed))).rejects.toThrow(StoreError)

    expect(await clock.advanceUntil(strongRows.update(1, async () => 'written'))).toBe('written')
  })
})
