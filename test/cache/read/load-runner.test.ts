// Loads that fail, hang or outlive their ttl, and reads inside transactions, on a virtual clock.
import { describe, expect, it } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import type { GetOptions, Namespace, NamespaceOptions } from '../../../src/cache/types.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Gate, openCache, type Row, range, Table, versionOf } from '../helpers.js'

const hang = () => new Promise<never>(() => {})

function setUp(options: NamespaceOptions<number, Row | undefined> = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const start = () => {
    const cache = openCache({ store, clock })
    return { cache, rows: cache.namespace('rows', { load: table.load, ...options }) }
  }
  /** How long each of these calls takes, if all begin at once. */
  const durations = (calls: (() => Promise<unknown>)[]) => {
    const startMs = clock.monoMs()
    return clock.advanceUntil(Promise.all(calls.map((call) => call().then(() => clock.monoMs() - startMs))))
  }
  return { clock, table, start, durations, ...start() }
}

describe('a failed load', () => {
  it('does not give its error to a read that began after it', async () => {
    const { clock, cache } = setUp()
    const gate = new Gate()
    let row: string | undefined
    const load = async () => {
      const found = row
      await gate.wait()
      return found ?? Promise.reject(new Error('no such user'))
    }
    const users = cache.namespace('users', { load })
    const early = expect(users.get(1)).rejects.toThrow('no such user')
    await gate.reached
    row = 'Ada'
    const late = users.get(1)
    await clock.settle()
    gate.open()
    await early
    expect(await late).toBe('Ada')
  })

  it.each([new DOMException('gone', 'AbortError'), 'a reason of the caller'])(
    'fails no other caller with %s',
    async (reason) => {
      const { rows } = setUp()
      const [first, second] = await Promise.allSettled([rows.get(1, () => Promise.reject(reason)), rows.get(1)])
      expect([first, second]).toMatchObject([{ reason }, { value: { version: 1 } }])
    },
  )

  it("fails no other caller if the namespace's loader was aborted", async () => {
    const { table, rows } = setUp({
      load: (id): Promise<Row | undefined> =>
        rows.stats.loads === 1 ? Promise.reject(AbortSignal.abort().reason) : table.load(id),
    })
    const results = await Promise.allSettled([rows.get(1), rows.get(1)])
    expect(results.map(({ status }) => status)).toEqual(['rejected', 'fulfilled'])
  })

  it('is repeated once for a crowd of callers with loaders of their own', async () => {
    const { rows } = setUp()
    await Promise.allSettled(range(100).map(() => rows.get(1, () => Promise.reject(new Error('no database')))))
    expect(rows.stats.loads).toBe(2)
  })

  it('is not repeated for ever if the loader reads its own key', async () => {
    const { clock, rows } = setUp({ load: (id): Promise<Row | undefined> => rows.get(id) })
    await expect(clock.advanceUntil(rows.get(1))).rejects.toMatchObject({ code: 'LOAD_TIMEOUT' })
    await clock.advance(60_000)
    expect(rows.stats.loads).toBe(2)
  })
})

it.each<[string, (rows: Namespace<number, Row | undefined>, options: GetOptions) => Promise<unknown>]>([
  ['get(key, options)', (rows, options) => rows.get(1, options)],
  ['get(key, load, options)', (rows, options) => rows.get(1, undefined, options)],
  ['getMany(keys, options)', (rows, options) => rows.getMany([1], options)],
])('the signal of %s ends the wait of its caller only', async (_, read) => {
  const { table, rows } = setUp()
  const gate = table.holdNextLoad()
  const controller = new AbortController()
  const [first, second] = [read(rows, { signal: controller.signal }), rows.get(1)]
  await gate.reached
  controller.abort('gone')
  await expect(first).rejects.toBe('gone')
  gate.open()
  expect([await versionOf(second), table.loads]).toEqual([1, 1])
  await expect(read(rows, { signal: controller.signal })).rejects.toBe('gone')
  await expect(read(rows, { sginal: controller.signal } as never)).rejects.toThrow('use signal')
})

it('a promise in place of the loader is rejected', async () => {
  const { rows } = setUp()
  await expect(rows.get(1, Promise.resolve() as never)).rejects.toThrow('load must be a function')
})

it('a ttl that is the time until an expiry lasts until then in every process, and can be negative', async () => {
  const ttlMs = (): number => expiresAtMs - clock.monoMs()
  const { clock, table, rows, start } = setUp({ ttlMs })
  const expiresAtMs = clock.monoMs() + 100_000
  await rows.get(1)
  await clock.advance(85_000)
  await start().rows.get(1)
  expect(table.loads).toBe(1)
  await clock.advance(16_000)
  expect([await versionOf(rows.get(1)), await versionOf(rows.get(1)), table.loads]).toEqual([1, 1, 3])
})

describe('with staleIfErrorMs', () => {
  const options = { ttlMs: 1_000, staleIfErrorMs: 600_000, loadTimeoutMs: 3_000 }

  it('processes wait for a hung database side by side, and after three keys answer at once for all keys', async () => {
    const { clock, rows, start, durations } = setUp(options)
    await rows.getMany([1, 2, 3, 4])
    await clock.advance(1_000)
    const all = range(4).map(() => start().rows)
    const read = (id: number) => durations(all.map((one) => () => one.get(id, hang)))
    for (const id of [1, 2, 3]) {
      expect(await read(id)).toEqual([3_000, 3_000, 3_000, 3_000])
      expect(await read(id)).toEqual([0, 0, 0, 0])
    }
    for (const id of [1, 4, 1, 4]) expect(await clock.advance(7_000).then(() => read(id))).toEqual([0, 0, 0, 0])
  })

  it('a failing database gets one load a second, and reads wait again when it is back', async () => {
    const { clock, table, rows } = setUp(options)
    await rows.getMany([1, 2])
    await clock.advance(1_000)
    table.error = new Error('too many connections')
    for (const _ of range(200)) await rows.get(1).then(() => clock.advance(10))
    expect(rows.stats.failedLoads).toBe(2)
    table.error = undefined
    table.write(2)
    await rows.get(1).then(() => clock.settle())
    expect(await versionOf(rows.get(2))).toBe(2)
  })
})

it('a load that is slower than its ttl delays others by one ttl at first, and then not at all', async () => {
  const { clock, start, durations } = setUp({ ttlMs: 1_000 })
  const all = range(4).map(() => start().rows)
  const slow = () => sleep(clock, 3_000).then(() => undefined)
  const reads = all.map((rows) => () => rows.get(1, slow))
  expect(await durations(reads)).toEqual([3_000, 4_000, 4_000, 4_000])
  const later = () => sleep(clock, 500).then(reads[0])
  expect(await durations([...reads, later])).toEqual([3_000, 3_000, 3_000, 3_000, 3_500])
})

it('after a load that was slower than its ttl, a crowd of reads causes two loads', async () => {
  const { clock, rows } = setUp({ ttlMs: 1_000 })
  const slow = () => sleep(clock, 3_000).then(() => undefined)
  await clock.advanceUntil(rows.get(1, slow))
  for (const _ of range(100)) {
    void rows.get(1, slow)
    await clock.advance(10)
  }
  expect(rows.stats.loads).toBe(1 + 2)
})

it('a strong write gives up when hung writes keep its key locked for a minute', async () => {
  const { clock, rows } = setUp({ consistency: 'strong', writeTimeoutMs: 10_000 })
  for (const _ of range(20)) rows.update(1, hang).catch(() => {})
  await expect(clock.advanceUntil(rows.update(1, hang), 71_000)).rejects.toThrow('locked for 60000 ms')
})

describe('inside a transaction', () => {
  const own = (id: number) => ({ id, version: 9, org: 'a' })

  it.each(['read-after-write', 'eventual', 'strong'] as const)(
    'hitsInTransactions serves the %s hits that the transaction has not invalidated, and stores no miss',
    async (consistency) => {
      const { clock, cache, rows } = setUp({ consistency, hitsInTransactions: true, tags: (_, id) => [`of ${id}`] })
      await rows.getMany([1, 2, 3])
      const versions = () => Promise.all([1, 2, 3, 4].map((id) => versionOf(rows.get(id, own))))
      const transaction = cache.transaction(async () => {
        expect(await versions()).toEqual([1, 1, 1, 9])
        await rows.invalidate(1)
        await cache.invalidateTag('of 2')
        expect(await versions()).toEqual([9, 9, 1, 9])
        expect(await versionOf(rows.getMany([4]).then(([row]) => row))).toBe(1)
        await rows.clear()
        expect(await versions()).toEqual([9, 9, 9, 9])
      })
      await clock.advanceUntil(transaction)
    },
  )

  it('a load that times out names the pool and both ways out', async () => {
    const { clock, cache, rows } = setUp()
    const reading = clock.advanceUntil(cache.transaction(() => rows.get(1, hang)))
    await expect(reading).rejects.toThrow(/pool.*transaction's client.*hitsInTransactions/)
  })
})

it.each([
  ['only the key', (_: Row, id: number) => [`of ${id}`]],
  ['the key and the row', (row: Row, id: number) => [row.org, `of ${id}`]],
])('invalidateTag drops a cached "not found" if the tags come from %s', async (_, tags) => {
  const { cache, table, rows } = setUp({ tags })
  await rows.getMany([-1]).then(() => rows.get(-1))
  table.write(-1)
  await cache.invalidateTag('of -1')
  expect([rows.stats.hits, await versionOf(rows.get(-1))]).toEqual([1, 1])
})

it('a ttl of 0 with a stale time, and a loadMany that changes its keys, print a warning', async () => {
  const printed = captureWarnings()
  const { cache } = setUp({ ttlMs: 0, staleWhileRevalidateMs: 1_000 })
  await cache
    .namespace('ids', { loadMany: (ids: readonly string[]) => ids.map((id) => [id.toLowerCase(), 1] as const) })
    .get('A')
  expect(printed).toEqual([expect.stringContaining('ttlMs 0'), expect.stringContaining('A counts as not found')])
})

it.each([
  ['20 tags', { tags: (_: unknown, id: number) => range(20).map((i) => `${id}:${i}`) }, {}, 5_000],
  ['300 short lists', {}, range(300).map((i) => [i % 90, i % 90]), 20_000],
])('a copy with %s counts as the memory that its objects take', async (_, options, value, leastBytes) => {
  const { clock } = setUp()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const cache = openCache({ store, clock, maxMemoryBytes: 10 * leastBytes })
  const things = cache.namespace('things', { ...options, consistency: 'eventual', load: (_id: number) => value })
  for (const _ of range(2)) await things.getMany(range(100))
  expect(things.stats.memoryHits).toBeGreaterThan(4)
  expect(things.stats.memoryHits).toBeLessThanOrEqual(10)
})
