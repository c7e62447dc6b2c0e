// Every kind of load is shared, batched and limited, and none holds up a follower.
import { PassThrough } from 'node:stream'
import { expect, it } from 'vitest'
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'
import { Database } from '../simulation/database.js'

const hang = () => new Promise<never>(() => {})

function setUp(options: NamespaceOptions<number, number> = {}, ofCache: CacheOptions = {}) {
  const clock = new VirtualClock()
  const database = new Database(clock)
  const cache = openCache({ clock, ...ofCache })
  const table = { version: 1, queryMs: 0 }
  const load = (_: number) => database.query(table.queryMs, () => table.version)
  const rows = cache.namespace('rows', { ttlMs: 600_000, load, ...options })
  const handlers = { rows: ({ id }: { id?: unknown }) => rows.invalidate(id as number, { reload: true }) }
  const follow = () => cache.follow(database.changeSource, handlers)
  /** Leaves the database working, and the follower more than five seconds behind. */
  const fallBehind = async () => {
    const log = await database.changeSource.open([])
    const source = { ...database.changeSource, open: async () => ({ ...log, read: () => Promise.reject(new Error()) }) }
    await cache.follow(source, handlers)
    await clock.advance(20_000)
  }
  return { clock, database, cache, table, rows, handlers, follow, fallBehind }
}

it('misses of a healthy cache are not limited', async () => {
  const { clock, database, table, rows } = setUp()
  table.queryMs = 100
  void rows.getMany(range(100))
  await clock.settle()
  expect(database.pendingQueries).toBe(100)
})

it('while the follower is behind, reads share loads, at most maxFallbackLoads run, and nothing is cached', async () => {
  const { clock, database, table, rows, fallBehind } = setUp()
  await fallBehind()
  table.queryMs = 100
  const reads = Promise.all(range(5).map(() => rows.getMany(range(50))))
  await clock.settle()
  expect(database.pendingQueries).toBe(20)
  await clock.advanceUntil(reads)
  expect(rows.stats.loads).toBe(50)
  table.version = 2
  expect(await clock.advanceUntil(rows.get(1))).toBe(2)
})

it('a read that begins while the follower is behind does not get the value of an earlier load', async () => {
  const { clock, cache, table, rows, handlers, database } = setUp({ loadTimeoutMs: 60_000 })
  const log = await database.changeSource.open([])
  const read = () => Promise.reject(new Error())
  await cache.follow({ ...database.changeSource, open: async () => ({ ...log, read }) } as never, handlers)
  table.queryMs = 10_000
  void rows.get(1)
  await clock.advance(1)
  table.version = 2
  await clock.advance(6_000)
  expect(await clock.advanceUntil(rows.get(1))).toBe(2)
})

it.each([
  ['hangs', 100],
  ['refuses', 100],
  ['refuses', 3_000],
] as const)('after the database %s under a load of %i ms queries, hits come back', async (kind, queryMs) => {
  const { clock, database, table, rows, follow } = setUp()
  const follower = await follow()
  await rows.getMany(range(200))
  table.queryMs = queryMs
  let key = 0
  /** Reads the cached keys, twice as fast as the pool can load them. */
  const traffic = async (ms: number) => {
    for (const _ of range(ms / queryMs)) {
      for (const _ of range(20)) rows.get(key++ % 200).catch(() => {})
      await clock.advance(queryMs)
    }
  }
  const end = database.startOutage(kind)
  await clock.advance(5_500)
  await traffic(3_000)
  expect(database.pendingQueries).toBeLessThanOrEqual(21)
  end()
  await traffic(queryMs === 100 ? 3_000 : 15_000)
  const { misses } = rows.stats
  await traffic(3_000)
  const outcome = { misses: rows.stats.misses - misses, isBehind: follower.lagMs > 1_000 }
  await clock.advance(60_000)
  expect(outcome).toEqual({ misses: 0, isBehind: false })
})

it('loads are limited after widespread timeouts, and not because of one key', async () => {
  const { clock, database, rows } = setUp()
  const end = database.startOutage('hangs')
  const newQueries = async (keys: number[]) => {
    const { pendingQueries: queries } = database
    for (const key of keys) rows.get(key).catch(() => {})
    await clock.settle()
    const started = database.pendingQueries - queries
    await clock.advance(5_000)
    return started
  }
  for (const _ of range(5)) await newQueries([1])
  expect([await newQueries(range(100)), await newQueries(range(100))]).toEqual([100, 20])
  end()
})

it.each(['log', 'iterable'])('a follower of a %s invalidates while its reloads hang', async (kind) => {
  const { clock, cache, database, table, rows, handlers } = setUp({ loadTimeoutMs: 600_000 })
  const stream = new PassThrough({ objectMode: true })
  await cache.follow(kind === 'log' ? database.changeSource : stream, handlers)
  const change = (id: number) => ({ table: 'rows', row: { id } })
  const commit = async (ids: number[]) => {
    database.changes.push(...ids.map(change))
    stream.write(ids.map(change))
    await clock.advance(300)
  }
  await rows.getMany(range(101))
  table.queryMs = 500_000
  await commit(range(100))
  await clock.advance(10_000)
  expect(database.pendingQueries).toBe(5)
  Object.assign(table, { queryMs: 0, version: 2 })
  await commit([100])
  expect([await rows.get(100), cache.events]).toEqual([2, []])
})

it('reloads and verifications wait for a slot, and a caller that needs a waiting reload starts it', async () => {
  let load = async (id: number) => id
  const { clock, rows } = setUp({ load: (id) => load(id), verifyRate: 1 }, { maxFallbackLoads: 2 })
  await rows.getMany(range(6))
  load = hang
  void rows.invalidate(range(5), { reload: true })
  await rows.get(5)
  await clock.advance(1)
  expect(rows.stats.loads).toBe(6 + 2)
  load = async () => -1
  expect(await rows.get(4)).toBe(-1)
})

it('a load inside a transaction needs no slot', async () => {
  const { clock, cache, rows, fallBehind } = setUp({}, { maxFallbackLoads: 1 })
  await fallBehind()
  rows.get(1, hang).catch(() => {})
  await clock.settle()
  expect(await cache.transaction(() => rows.get(1))).toBe(1)
})
