// An application may close its Redis client and leave the cache open. The cache must then drop its timers, so that it
// can be garbage collected, and must recover if the client connects again. These tests run on a virtual clock.
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { ClosedError, StoreError } from '../../../src/core/errors.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, Table, versionOf } from '../helpers.js'

/** `client` simulates the Redis client: while it is closed, the store's methods reject. */
function setUp() {
  const clock = new VirtualClock()
  const table = new Table()
  // The store's own timers are on another clock, so that `clock.pending` counts only those of the cache.
  const store = new MemoryCacheStore(new VirtualClock(), new MemoryBudget(2 ** 26))

  const storeSpies = (['status', 'read', 'invalidate', 'probe'] as const).map((method) => vi.spyOn(store, method))
  const client = {
    close(): void {
      Object.assign(store, { isClientClosed: true })
      const error = new StoreError('closed', { outcome: 'none', cause: new ClosedError('closed') })
      for (const spy of storeSpies) spy.mockRejectedValue(error)
    },
    connect(): void {
      Object.assign(store, { isClientClosed: false })
      for (const spy of storeSpies) spy.mockReset()
    },
  }

  const cache = openCache({ store, clock, storeTimeoutMs: 500 })
  return { clock, table, store, client, cache, rows: cache.namespace('rows', { load: table.load }) }
}

it.each([0, 60_000])('a cache keeps no timer if its client is closed %i ms after an invalidation', async (afterMs) => {
  const { clock, client, rows } = setUp()
  await rows.invalidate(1)
  await clock.advance(afterMs)

  client.close()
  await clock.advance(1_000)

  expect(clock.pending).toBe(0)
})

it.each(['get', 'invalidate'] as const)(
  'a cache keeps no timer after reads on a closed client, and recovers at the first %s after a reconnect',
  async (method) => {
    const { clock, client, cache, rows } = setUp()

    client.close()
    for (const key of [1, 2]) await rows.get(key)
    await clock.advance(60_000)
    expect(clock.pending).toBe(0)
    expect(cache.eventTypes()).toEqual(['store-down'])

    client.connect()
    await rows[method](1)
    await clock.advance(0)
    expect(cache.eventTypes()).toEqual(['store-down', 'store-up'])
  },
)

it('an invalidation on a closed client is delivered after a reconnect, without another call of the cache', async () => {
  const { clock, table, store, client, rows } = setUp()
  await rows.get(1)
  client.close()
  await rows.get(1) // makes the cache notice the closed client

  table.write(1)
  await rows.invalidate(1)
  await clock.advance(1_000)
  client.connect()
  await clock.advance(1_000)

  expect(store.invalidate).toHaveResolved()
  expect(await versionOf(rows.get(1))).toBe(2)
})

it('if the first strong write after a reconnect gets no response from the store, its lock is released', async () => {
  const { clock, table, store, client, cache } = setUp()
  const rows = cache.namespace('strong', { load: table.load, consistency: 'strong' })
  client.close()
  await rows.get(1) // makes the cache notice the closed client
  client.connect()

  vi.spyOn(store, 'beginWrite').mockRejectedValueOnce(new Error('no response'))
  await expect(rows.update(1, async () => {})).rejects.toThrow('no response')
  await clock.advance(1_000)

  expect(store.invalidate).toHaveBeenCalledWith([expect.objectContaining({ kind: 'end-write' })])
})
