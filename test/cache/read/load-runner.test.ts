// @module-tag isolated
// How reads behave when their loads fail, hang or take longer than the TTL, and inside transactions. Several caches on
// one store stand in for processes, on a virtual clock.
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
  const startProcess = () => {
    const cache = openCache({ store, clock })
    return { cache, rows: cache.namespace('rows', { load: table.load, ...options }) }
  }

  /** Starts all calls concurrently, and returns how long each one takes. */
  const measureDurationsMs = (calls: (() => Promise<unknown>)[]) => {
    const startMs = clock.monoMs()
    return clock.advanceUntil(Promise.all(calls.map((call) => call().then(() => clock.monoMs() - startMs))))
  }
  return { clock, table, startProcess, measureDurationsMs, ...startProcess() }
}

describe('failed loads', () => {
  it('a read that begins during a load does not get its error, and loads again', async () => {
    const { clock, cache } = setUp()
    const gate = new Gate()
    let row: string | undefined
    const load = async () => {
      const rowAtStart = row
      await gate.wait()
      return rowAtStart ?? Promise.reject(new Error('no such user'))
    }
    const users = cache.namespace('users', { load })

    // The first load finds no row. Before it fails, the row is inserted, and a second read joins the load.
    const earlyReadFails = expect(users.get(1)).rejects.toThrow('no such user')
    await gate.reached
    row = 'Ada'
    const lateRead = users.get(1)
    await clock.settle()
    gate.open()

    await earlyReadFails
    expect(await lateRead).toBe('Ada')
  })

  it.each([new DOMException('gone', 'AbortError'), 'a reason of the caller'])(
    "a caller's own loader that rejects with %s does not fail a concurrent read",
    async (reason) => {
      const { rows } = setUp()

      const [ownRead, otherRead] = await Promise.allSettled([rows.get(1, () => Promise.reject(reason)), rows.get(1)])

      expect(ownRead).toMatchObject({ reason })
      expect(otherRead).toMatchObject({ value: { version: 1 } })
    },
  )

  it("an abort of the namespace's loader fails only the read that started the load", async () => {
    const { table, rows } = setUp({
      load: (id): Promise<Row | undefined> =>
        rows.stats.loads === 1 ? Promise.reject(AbortSignal.abort().reason) : table.load(id),
    })

    const results = await Promise.allSettled([rows.get(1), rows.get(1)])

    expect(results.map(({ status }) => status)).toEqual(['rejected', 'fulfilled'])
  })

  it('100 concurrent reads that each pass a failing loader cause only one retry', async () => {
    const { rows } = setUp()

    await Promise.allSettled(range(100).map(() => rows.get(1, () => Promise.reject(new Error('no database')))))

    expect(rows.stats.loads).toBe(2)
  })

  it('a loader that reads its own key times out, and is retried only once', async () => {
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
])('aborting the signal of %s rejects that read, while the shared load continues', async (_, read) => {
  const { table, rows } = setUp()
  const gate = table.holdNextLoad()
  const controller = new AbortController()
  const abortedRead = read(rows, { signal: controller.signal })
  const otherRead = rows.get(1)
  await gate.reached

  controller.abort('gone')
  await expect(abortedRead).rejects.toBe('gone')
  gate.open()
  expect(await versionOf(otherRead)).toBe(1)
  expect(table.loads).toBe(1)

  // A signal that has already aborted rejects even a hit, and a misspelled option is not ignored.
  await expect(read(rows, { signal: controller.signal })).rejects.toBe('gone')
  await expect(read(rows, { sginal: controller.signal } as never)).rejects.toThrow('use signal')
})

it('get rejects a promise in place of the loader', async () => {
  const { rows } = setUp()

  await expect(rows.get(1, Promise.resolve() as never)).rejects.toThrow('load must be a function')
})

it('a ttlMs function that counts down to a deadline caches until then in every process, and not after', async () => {
  const ttlMs = (): number => expiresAtMs - clock.monoMs()
  const { clock, table, rows, startProcess } = setUp({ ttlMs })
  const expiresAtMs = clock.monoMs() + 100_000
  await rows.get(1)

  await clock.advance(85_000) // jitter can shorten the TTL by up to a tenth
  await startProcess().rows.get(1)
  expect(table.loads).toBe(1)

  // The TTL is now negative, so each read loads.
  await clock.advance(16_000)
  expect(await versionOf(rows.get(1))).toBe(1)
  expect(await versionOf(rows.get(1))).toBe(1)
  expect(table.loads).toBe(3)
})

describe('with staleIfErrorMs', () => {
  const options = { ttlMs: 1_000, staleIfErrorMs: 600_000, loadTimeoutMs: 3_000 }

  it('each process waits for a hung load once per key, and not at all after three keys have timed out', async () => {
    const { clock, rows, startProcess, measureDurationsMs } = setUp(options)
    await rows.getMany([1, 2, 3, 4])
    await clock.advance(1_000)
    const rowsByProcess = range(4).map(() => startProcess().rows)
    const timeReadInEachProcess = (id: number) =>
      measureDurationsMs(rowsByProcess.map((processRows) => () => processRows.get(id, hang)))

    // The processes wait concurrently, not one after another.
    for (const id of [1, 2, 3]) {
      expect(await timeReadInEachProcess(id)).toEqual([3_000, 3_000, 3_000, 3_000])
      expect(await timeReadInEachProcess(id)).toEqual([0, 0, 0, 0])
    }

    // The failure now counts as widespread, so not even the first read of key 4 waits.
    for (const id of [1, 4, 1, 4]) {
      await clock.advance(7_000)
      expect(await timeReadInEachProcess(id)).toEqual([0, 0, 0, 0])
    }
  })

  it('a failing key is retried once a second, and another key is fresh when the database is back', async () => {
    const { clock, table, rows } = setUp(options)
    await rows.getMany([1, 2])
    await clock.advance(1_000)

    table.error = new Error('too many connections')
    for (const _ of range(200)) await rows.get(1).then(() => clock.advance(10))
    expect(rows.stats.failedLoads).toBe(2) // in two seconds

    table.error = undefined
    table.write(2)
    await rows.get(1).then(() => clock.settle())
    expect(await versionOf(rows.get(2))).toBe(2)
  })
})

it('a load that is slower than its TTL delays other processes by one TTL at first, and then not at all', async () => {
  const { clock, startProcess, measureDurationsMs } = setUp({ ttlMs: 1_000 })
  const rowsByProcess = range(4).map(() => startProcess().rows)
  const slowLoad = () => sleep(clock, 3_000).then(() => undefined)
  const reads = rowsByProcess.map((rows) => () => rows.get(1, slowLoad))

  expect(await measureDurationsMs(reads)).toEqual([3_000, 4_000, 4_000, 4_000])

  // Now each process knows that the key is slow. Even a later read in the first process starts its own load.
  const laterRead = () => sleep(clock, 500).then(reads[0])
  expect(await measureDurationsMs([...reads, laterRead])).toEqual([3_000, 3_000, 3_000, 3_000, 3_500])
})

it('after a load that was slower than its TTL, 100 overlapping reads cause only two loads', async () => {
  const { clock, rows } = setUp({ ttlMs: 1_000 })
  const slowLoad = () => sleep(clock, 3_000).then(() => undefined)
  await clock.advanceUntil(rows.get(1, slowLoad))

  for (const _ of range(100)) {
    void rows.get(1, slowLoad)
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
  /** The transaction sees its own writes, which have version 9. Cached rows have version 1. */
  const loadUncommitted = (id: number) => ({ id, version: 9, org: 'a' })

  it.each(['read-after-write', 'eventual', 'strong'] as const)(
    'hitsInTransactions serves the %s hits that the transaction has not invalidated, and caches no miss',
    async (consistency) => {
      const { clock, cache, rows } = setUp({ consistency, hitsInTransactions: true, tags: (_, id) => [`of ${id}`] })
      await rows.getMany([1, 2, 3])
      const readVersions = () => Promise.all([1, 2, 3, 4].map((id) => versionOf(rows.get(id, loadUncommitted))))

      const transaction = cache.transaction(async () => {
        expect(await readVersions()).toEqual([1, 1, 1, 9])

        await rows.invalidate(1)
        await cache.invalidateTag('of 2')
        expect(await readVersions()).toEqual([9, 9, 1, 9])

        // The uncommitted row 4 was not cached, so this read uses the namespace's loader.
        expect(await versionOf(rows.getMany([4]).then(([row]) => row))).toBe(1)

        await rows.clear()
        expect(await readVersions()).toEqual([9, 9, 9, 9])
      })
      await clock.advanceUntil(transaction)
    },
  )

  it("the error of a load timeout names the pool, the transaction's client and hitsInTransactions", async () => {
    const { clock, cache, rows } = setUp()

    const reading = clock.advanceUntil(cache.transaction(() => rows.get(1, hang)))

    await expect(reading).rejects.toThrow(/pool.*transaction's client.*hitsInTransactions/)
  })
})

it.each([
  ['only the key', (_: Row, id: number) => [`of ${id}`]],
  ['the key and the row', (row: Row, id: number) => [row.org, `of ${id}`]],
])('invalidateTag deletes a cached "not found" if the tags come from %s', async (_, tags) => {
  const { cache, table, rows } = setUp({ tags })
  const missingId = -1
  await rows.getMany([missingId])
  await rows.get(missingId)

  table.write(missingId)
  await cache.invalidateTag('of -1')

  expect(rows.stats.hits).toBe(1) // the "not found" had been cached
  expect(await versionOf(rows.get(missingId))).toBe(1)
})

it('ttlMs 0 with staleWhileRevalidateMs, and a loadMany that changes its keys, each print a warning', async () => {
  const warnings = captureWarnings()

  const { cache } = setUp({ ttlMs: 0, staleWhileRevalidateMs: 1_000 })
  await cache
    .namespace('ids', { loadMany: (ids: readonly string[]) => ids.map((id) => [id.toLowerCase(), 1] as const) })
    .get('A')

  expect(warnings).toEqual([expect.stringContaining('ttlMs 0'), expect.stringContaining('A counts as not found')])
})

it.each([
  ['20 tags', { tags: (_: unknown, id: number) => range(20).map((i) => `${id}:${i}`) }, {}, 5_000],
  ['300 short lists', {}, range(300).map((i) => [i % 90, i % 90]), 20_000],
])('maxMemoryBytes counts the objects of an in-memory copy with %s', async (_, options, value, minBytesPerCopy) => {
  const { clock } = setUp()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const cache = openCache({ store, clock, maxMemoryBytes: 10 * minBytesPerCopy })
  const things = cache.namespace('things', { ...options, consistency: 'eventual', load: (_id: number) => value })

  for (const _ of range(2)) await things.getMany(range(100))

  // The second round has a memory hit for each copy that fits, which must be five to ten.
  expect(things.stats.memoryHits).toBeGreaterThan(4)
  expect(things.stats.memoryHits).toBeLessThanOrEqual(10)
})
