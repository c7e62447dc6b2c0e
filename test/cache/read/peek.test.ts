// `peek` returns only what `get` could return as a fresh hit, and never loads. The clock is virtual.
import { expect, it, onTestFinished, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { LagBypass } from '../../../src/cache/follow/lag-bypass.js'
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { ClosedError, createLeases } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { waitUntil } from '../../servers/waiting.js'
import { openCache, type Row, Table } from '../helpers.js'

function openRows(options: NamespaceOptions<number, Row | undefined> = {}, cacheOptions: CacheOptions = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const cache = openCache({ clock, ...cacheOptions })
  return { clock, table, cache, rows: cache.namespace('rows', { load: table.load, ttlMs: 60_000, ...options }) }
}

it.each([undefined, 'eventual', 'strong'] as const)(
  'returns a cached value until it is invalidated, without loading or counting (consistency: %s)',
  async (consistency) => {
    const { rows, table } = openRows(consistency && { consistency })
    expect(await rows.peek(1)).toBeUndefined()
    await rows.get(1)
    const { stats } = rows

    expect(await rows.peek(1)).toEqual(table.read(1))
    expect(await rows.peek(2)).toBeUndefined()
    expect(rows.stats).toEqual(stats)

    await rows.invalidate(1)
    expect(await rows.peek(1)).toBeUndefined()
    expect(table.loads).toBe(1)
  },
)

it('misses after the invalidation of a tag, and after clear', async () => {
  const { rows, cache, table } = openRows({ tags: ({ id }) => [`row ${id}`] })
  await rows.getMany([1, 2])

  await cache.invalidateTag('row 1')
  expect([await rows.peek(1), await rows.peek(2)]).toEqual([undefined, table.read(2)])

  await rows.clear()
  expect(await rows.peek(2)).toBeUndefined()
})

it('neither returns nor refreshes an expired value that get would serve', async () => {
  const { rows, clock, table } = openRows({ staleWhileRevalidateMs: 600_000 })
  await rows.get(1)

  await clock.advance(120_000)

  expect(await rows.peek(1)).toBeUndefined()
  expect(table.loads).toBe(1)
})

it('does not wait for a load', async () => {
  const { rows, table } = openRows()
  const gate = table.holdNextLoad()
  const reading = rows.get(1)
  await gate.reached

  expect(await rows.peek(1)).toBeUndefined()

  gate.open()
  await reading
})

it('misses inside a transaction of any cache', async () => {
  const { rows, cache, table } = openRows()
  await rows.get(1)

  expect(await cache.transaction(() => rows.peek(1))).toBeUndefined()
  expect(await openCache().transaction(() => rows.peek(1))).toBeUndefined()
  expect(await rows.peek(1)).toEqual(table.read(1))
})

it('misses while the store is down', async () => {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 20))
  const { rows } = openRows({}, { clock, store })
  await rows.get(1)

  vi.spyOn(store, 'read').mockRejectedValue(new Error('down'))

  expect(await rows.peek(1)).toBeUndefined()
})

it('misses while a follower is behind', async () => {
  const { rows, table } = openRows()
  await rows.get(1)
  expect(await rows.peek(1)).toEqual(table.read(1))

  vi.spyOn(LagBypass.prototype, 'isBehind').mockReturnValueOnce(true)

  expect(await rows.peek(1)).toBeUndefined()
})

it("does not return the value of another definition's loader", async () => {
  const { rows, cache } = openRows()
  const publicRows = cache.namespace('rows', { load: (id: number) => ({ id }) })
  await rows.get(1)

  expect(await publicRows.peek(1)).toBeUndefined()
})

it('does not return the entry of a key that differs only in a symbol', async () => {
  const searches = openCache().namespace('searches', { load: (_: { name: string }) => 'all' })
  await searches.get({ name: 'a' })

  expect(await searches.peek({ name: 'a' })).toBe('all')
  expect(await searches.peek({ name: 'a', [Symbol.for('not')]: true })).toBeUndefined()
})

it('returns the copy of an owned key until the process gives up its partition', async () => {
  const leases = createLeases({ store: memoryStore() })
  onTestFinished(() => leases.close())
  const owners = leases.partition('rows', { count: 1 })
  const table = new Table()
  const rows = openCache().namespace('rows', { load: table.load, owners })

  const copy = await waitUntil('a copy', () => rows.get(1).then(() => rows.peek(1)))
  expect(copy).toEqual(table.read(1))

  await owners.stop()
  expect(await rows.peek(1)).toBeUndefined()
})

it('rejects after close', async () => {
  const { rows, cache } = openRows()
  await cache.close()

  await expect(rows.peek(1)).rejects.toThrow(ClosedError)
})
