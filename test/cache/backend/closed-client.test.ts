// The application closes the client of a cache, and leaves the cache open. Time is virtual.
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { ClosedError, StoreError } from '../../../src/core/errors.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, Table, versionOf } from '../helpers.js'

function setUp() {
  const [clock, table] = [new VirtualClock(), new Table()]
  // The store's own timers are on another clock, so that `clock.pending` counts only those of the cache.
  const store = new MemoryCacheStore(new VirtualClock(), new MemoryBudget(2 ** 26))
  const calls = (['status', 'read', 'invalidate', 'probe'] as const).map((method) => vi.spyOn(store, method))
  const client = {
    close(): void {
      Object.assign(store, { isClientClosed: true })
      const error = new StoreError('closed', { outcome: 'none', cause: new ClosedError('closed') })
      for (const call of calls) call.mockRejectedValue(error)
    },
    connect(): void {
      Object.assign(store, { isClientClosed: false })
      for (const call of calls) call.mockReset()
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
  'a cache keeps no timer after reads on a closed client, and is up at the first %s after connect',
  async (method) => {
    const { clock, client, cache, rows } = setUp()
    client.close()
    for (const key of [1, 2]) await rows.get(key)
    await clock.advance(60_000)
    expect([clock.pending, cache.eventTypes()]).toEqual([0, ['store-down']])
    client.connect()
    await rows[method](1)
    await clock.advance(0)
    expect(cache.eventTypes()).toEqual(['store-down', 'store-up'])
  },
)

it('an invalidation on a closed client is delivered after connect, without a further call', async () => {
  const { clock, table, store, client, rows } = setUp()
  await rows.get(1)
  client.close()
  await rows.get(1)
  table.write(1)
  await rows.invalidate(1)
  await clock.advance(1_000)
  client.connect()
  await clock.advance(1_000)
  expect(store.invalidate).toHaveResolved()
  expect(await versionOf(rows.get(1))).toBe(2)
})

it('if the first strong write after connect loses its response, its lock is removed', async () => {
  const { clock, table, store, client, cache } = setUp()
  const rows = cache.namespace('strong', { load: table.load, consistency: 'strong' })
  client.close()
  await rows.get(1)
  client.connect()
  vi.spyOn(store, 'beginWrite').mockRejectedValueOnce(new Error('no response'))
  await expect(rows.update(1, async () => {})).rejects.toThrow('no response')
  await clock.advance(1_000)
  expect(store.invalidate).toHaveBeenCalledWith([expect.objectContaining({ kind: 'end-write' })])
})
