// While the database is at risk of overload, the cache runs at most `maxFallbackLoads` loads (20 by default) at a time.
// These tests cover when that limit applies, and that loads never hold up a follower, which shares their pool of ten.
import { PassThrough } from 'node:stream'
import { expect, it } from 'vitest'
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'
import { Database } from '../simulation/database.js'

const hang = () => new Promise<never>(() => {})

/** The cache has no store. Every key loads as `table.version`, in a query that takes `table.queryMs`. */
function setUp(namespaceOptions: NamespaceOptions<number, number> = {}, cacheOptions: CacheOptions = {}) {
  const clock = new VirtualClock()
  const database = new Database(clock)
  const cache = openCache({ clock, ...cacheOptions })
  const table = { version: 1, queryMs: 0 }
  const load = (_id: number) => database.query(table.queryMs, () => table.version)
  const rows = cache.namespace('rows', { ttlMs: 600_000, load, ...namespaceOptions })

  const handlers = { rows: ({ id }: { id?: unknown }) => rows.invalidate(id as number, { reload: true }) }
  const follow = () => cache.follow(database.changeSource, handlers)
  /** Leaves the database working, and the follower more than five seconds behind. */
  const startLaggingFollower = async () => {
    const log = await database.changeSource.open([])
    const source = { ...database.changeSource, open: async () => ({ ...log, read: () => Promise.reject(new Error()) }) }
    await cache.follow(source, handlers)
    await clock.advance(20_000)
  }
  return { clock, database, cache, table, rows, handlers, follow, startLaggingFollower }
}

it('the loads of a healthy cache are not limited', async () => {
  const { clock, database, table, rows } = setUp()
  table.queryMs = 100

  void rows.getMany(range(100))
  await clock.settle()

  expect(database.pendingQueries).toBe(100)
})

it('while the follower is behind, reads share loads, at most maxFallbackLoads run, and nothing is cached', async () => {
  const { clock, database, table, rows, startLaggingFollower } = setUp()
  await startLaggingFollower()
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
  const unreadableLog = { ...log, read: () => Promise.reject(new Error()) }
  await cache.follow({ ...database.changeSource, open: async () => unreadableLog } as never, handlers)

  // A slow load reads version 1 while the follower is still current. It is still running six seconds later, when the
  // row has changed and the follower is behind.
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
] as const)(
  'after an outage in which the database %s queries, hits resume despite heavy traffic of %i ms queries',
  async (outageKind, queryMs) => {
    const { clock, database, table, rows, follow } = setUp()
    const follower = await follow()
    await rows.getMany(range(200))
    table.queryMs = queryMs
    let readCount = 0
    /** Reads the cached keys, twice as fast as the pool can load them. */
    const runTrafficFor = async (ms: number) => {
      for (const _ of range(ms / queryMs)) {
        for (const _ of range(20)) rows.get(readCount++ % 200).catch(() => {})
        await clock.advance(queryMs)
      }
    }

    // After five seconds the follower is behind, so every read goes to the database.
    const endOutage = database.startOutage(outageKind)
    await clock.advance(5_500)
    await runTrafficFor(3_000)
    expect(database.pendingQueries).toBeLessThanOrEqual(21) // 20 loads and the follower's query

    // Reads bypass the cache until the follower has caught up, which needs a connection that the loads compete for.
    endOutage()
    await runTrafficFor(queryMs === 100 ? 3_000 : 15_000)

    const missesBefore = rows.stats.misses
    await runTrafficFor(3_000)
    const newMisses = rows.stats.misses - missesBefore
    const { lagMs } = follower
    await clock.advance(60_000) // lets any remaining queries finish, even if an assertion fails
    expect(newMisses).toBe(0)
    expect(lagMs).toBeLessThanOrEqual(1_000)
  },
)

it('loads are limited after many keys have timed out, but not after repeated timeouts of one key', async () => {
  const { clock, database, rows } = setUp()
  const endOutage = database.startOutage('hangs')
  /** Reads the keys, lets their loads time out, and returns how many queries started immediately. */
  const readUntilTimeout = async (keys: number[]) => {
    const queriesBefore = database.pendingQueries
    for (const key of keys) rows.get(key).catch(() => {})
    await clock.settle()
    const startedQueries = database.pendingQueries - queriesBefore
    await clock.advance(5_000)
    return startedQueries
  }

  for (const _ of range(5)) await readUntilTimeout([1])
  const queriesAfterOneKeyTimedOut = await readUntilTimeout(range(100))
  const queriesAfterManyKeysTimedOut = await readUntilTimeout(range(100))

  expect(queriesAfterOneKeyTimedOut).toBe(100)
  expect(queriesAfterManyKeysTimedOut).toBe(20)
  endOutage()
})

it.each(['a log', 'an iterable'])('a follower of %s keeps invalidating while its reloads hang', async (sourceKind) => {
  const { clock, cache, database, table, rows, handlers } = setUp({ loadTimeoutMs: 600_000 })
  const stream = new PassThrough({ objectMode: true })
  await cache.follow(sourceKind === 'a log' ? database.changeSource : stream, handlers)
  const toChange = (id: number) => ({ table: 'rows', row: { id } })
  const commit = async (ids: number[]) => {
    database.changes.push(...ids.map(toChange))
    stream.write(ids.map(toChange))
    await clock.advance(300)
  }
  await rows.getMany(range(101))

  table.queryMs = 500_000
  await commit(range(100))
  await clock.advance(10_000)
  expect(database.pendingQueries).toBe(5) // a follower runs at most five reloads at a time

  Object.assign(table, { queryMs: 0, version: 2 })
  await commit([100])
  expect(await rows.get(100)).toBe(2)
  expect(cache.events).toEqual([])
})

it('reloads and verifications wait for a slot, but a read that needs a queued reload starts it', async () => {
  let load = async (id: number) => id
  const { clock, rows } = setUp({ load: (id) => load(id), verifyRate: 1 }, { maxFallbackLoads: 2 })
  await rows.getMany(range(6))

  // Two reloads hang in the slots. The other three and the verification of the hit on key 5 are queued.
  load = hang
  void rows.invalidate(range(5), { reload: true })
  await rows.get(5)
  await clock.advance(1)
  expect(rows.stats.loads).toBe(6 + 2)

  load = async () => -1
  expect(await rows.get(4)).toBe(-1)
})

it('a load inside a transaction runs although all slots are taken', async () => {
  const { clock, cache, rows, startLaggingFollower } = setUp({}, { maxFallbackLoads: 1 })
  await startLaggingFollower()
  rows.get(1, hang).catch(() => {})
  await clock.settle()

  expect(await cache.transaction(() => rows.get(1))).toBe(1)
})
