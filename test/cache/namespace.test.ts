// A namespace of a single in-memory cache, on a virtual clock: expiry, timeouts, transactions, eviction and invalid
// arguments. `table.write` changes a row without an invalidation, so a read's version shows whether it was a hit.
import { describe, expect, it } from 'vitest'
import { type CacheOptions, createCache, LoadTimeoutError, type NamespaceOptions } from '../../src/cache/index.js'
import { ClosedError } from '../../src/core/errors.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { Gate, openCache, type Row, range, Table, versionOf } from './helpers.js'

function setUp(options: NamespaceOptions<number, Row | undefined> = {}, cacheOptions: CacheOptions = {}) {
  const clock = new VirtualClock()
  const table = new Table()
  const cache = openCache({ clock, ...cacheOptions })
  return { clock, table, cache, rows: cache.namespace('rows', { load: table.load, ...options }) }
}

describe.each(['eventual', 'read-after-write', 'strong'] as const)('with the consistency %s', (consistency) => {
  it('the TTL counts from the start of the load, not from its end', async () => {
    const { clock, table, rows } = setUp({ consistency, ttlMs: 4_000 })

    // The load reads version 1, and takes 3 seconds.
    const gate = table.holdNextLoad()
    void rows.get(1)
    await clock.advance(3_000)
    table.write(1)
    gate.open()

    // Jitter shortens a TTL by up to 10%, so the entry expires between 3,600 and 4,000 ms.
    await clock.advance(590)
    expect(await versionOf(rows.get(1))).toBe(1)

    await clock.advance(410)
    expect(await versionOf(rows.get(1))).toBe(2)
    expect(rows.stats.loadMs).toBe(3_000)
  })

  it('a read after invalidate does not wait for an earlier load, whose stale result is not cached', async () => {
    const { table, rows } = setUp({ consistency })
    const gate = table.holdNextLoad()
    const earlierRead = rows.get(1)
    await gate.reached

    table.write(1)
    await rows.invalidate(1)
    expect(await versionOf(rows.get(1))).toBe(2)

    gate.open()
    await earlierRead
    expect(await versionOf(rows.get(1))).toBe(2)
  })

  it('without a shared store, clear takes effect without a delay, and no timer keeps the process alive', async () => {
    const { clock, table, rows } = setUp({ consistency })
    await rows.update(1, async () => {})
    await rows.get(1)
    table.write(1)

    await rows.clear() // the clock does not advance, so a delay would hang

    expect(await versionOf(rows.get(1))).toBe(2)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a read inside a transaction neither uses nor fills the cache', async () => {
    const { cache, rows } = setUp({ consistency })
    await rows.get(1)

    // Key 1 is cached and key 2 is not. Version 9 stands for an uncommitted row.
    await cache.transaction(async () => {
      for (const id of [1, 2]) expect(await versionOf(rows.get(id, () => ({ id, version: 9, org: '' })))).toBe(9)
    })

    expect(await rows.getMany([1, 2])).toMatchObject([{ version: 1 }, { version: 1 }])
  })

  it.each([false, true])(
    'invalidate with reload loads only the keys that were cached (in a transaction: %s)',
    async (isInTransaction) => {
      const { cache, table, rows } = setUp({ consistency })
      await rows.get(1)
      table.write(1)

      const invalidate = () => rows.invalidate([1, 2], { reload: true })
      await (isInTransaction ? cache.transaction(() => cache.transaction(invalidate)) : invalidate())

      expect(table.loads).toBe(2) // the first read, and the reload of key 1
      expect(await versionOf(rows.get(1))).toBe(2)
      expect(table.loads).toBe(2)
    },
  )

  it('a reload that fails is reported in an event, and invalidate still resolves', async () => {
    const { cache, table, rows } = setUp({ consistency })
    await rows.get(1)
    table.error = new Error('no connection')

    await rows.invalidate(1, { reload: true })

    expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'rows', key: 1, cause: table.error }])
  })

  it('a missing row is cached even if the tags function would throw for undefined', async () => {
    const { table, rows } = setUp({ consistency, tags: (row) => [row.org.toUpperCase()] })

    expect(await rows.get(-1)).toBeUndefined()
    expect(await rows.get(-1)).toBeUndefined()
    expect(table.loads).toBe(1)
  })

  it('maxMemoryBytes evicts entries, but keeps an entry that is read often', async () => {
    const { table, rows } = setUp({ consistency }, { maxMemoryBytes: 20_000 })

    for (const id of range(200)) await rows.getMany([0, id])
    expect(table.loads).toBe(200) // key 0 was loaded only once

    await rows.get(1)
    expect(table.loads).toBe(201) // key 1 was evicted
  })
})

describe('reads', () => {
  it('"not found" is cached for 10 seconds', async () => {
    const { clock, table, rows } = setUp()
    await rows.get(-1)
    table.write(-1)

    await clock.advance(8_900) // jitter can shorten the TTL to 9 seconds
    expect(await rows.get(-1)).toBeUndefined()

    await clock.advance(1_100)
    expect(await versionOf(rows.get(-1))).toBe(1)
  })

  it('a TTL of 0 keeps a value out of the cache', async () => {
    const { rows } = setUp({ ttlMs: (row) => (row ? 1_000 : 0), staleWhileRevalidateMs: 1_000 })

    for (const _ of range(2)) await rows.getMany([1, -1])

    // Key 1 is loaded once, and the missing key -1 both times.
    expect(rows.stats).toMatchObject({ loads: 3, hits: 1, discardedLoads: 0 })
  })

  it('42, "42" and 42n are the same key, and the order of properties does not matter', async () => {
    const things = setUp().cache.namespace('things', { load: () => 1 })

    for (const key of [42, '42', 42n, { a: 1, b: 2 }, { b: '2', a: 1 }]) await things.get(key)

    expect(things.stats.loads).toBe(2)
  })

  it('all callers of a failed load get its error, and the next call loads again', async () => {
    const { table, rows } = setUp()

    table.error = new Error('no database')
    await Promise.all(range(3).map(() => expect(rows.get(1)).rejects.toBe(table.error)))

    table.error = undefined
    await rows.get(1)
    expect(rows.stats).toMatchObject({ loads: 2, failedLoads: 1, misses: 4 })
  })

  it('a loader that reads its own key times out, and its signal aborts', async () => {
    const { clock, rows } = setUp()
    let signal: AbortSignal | undefined

    const reading = rows.get(1, (id, context) => {
      signal = context.signal
      return rows.get(id)
    })

    // 5 seconds is the default `loadTimeoutMs`.
    await expect(clock.advanceUntil(reading, 5_000)).rejects.toThrow(LoadTimeoutError)
    expect(signal?.reason).toMatchObject({ code: 'LOAD_TIMEOUT', namespace: 'rows', key: 1 })
  })

  it('loadMany also serves get, and receives at most 1,000 keys in one call', async () => {
    const batchSizes: number[] = []
    const doubles = setUp().cache.namespace('doubles', {
      loadMany(ids: readonly number[]) {
        batchSizes.push(ids.length)
        return ids.map((id) => [id, 2 * id] as const)
      },
    })

    expect(await doubles.getMany(range(1_500))).toEqual(range(1_500).map((id) => 2 * id))
    expect(await doubles.get(-1)).toBe(-2)
    expect(await doubles.getMany([])).toEqual([])
    expect(batchSizes).toEqual([1_000, 500, 1])
  })

  it('a failed revalidation is reported, and the stale value lasts only for staleWhileRevalidateMs', async () => {
    const { clock, cache, table, rows } = setUp({ ttlMs: 1_000, staleWhileRevalidateMs: 1_000 })
    await rows.get(1)
    table.error = new Error('no database')

    await clock.advance(1_000)
    expect(await Promise.all([rows.get(1), rows.get(1)].map(versionOf))).toEqual([1, 1])

    await clock.advance(1_000)
    expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'rows', key: 1, cause: table.error }])
    await expect(rows.get(1)).rejects.toBe(table.error)
  })

  it('staleIfErrorMs returns a stale value, unless the key was invalidated during the failed load', async () => {
    const { clock, cache, table, rows } = setUp({ ttlMs: 1_000, staleIfErrorMs: 5_000 })
    await rows.getMany([1, 2])
    table.error = new Error('no database')
    await clock.advance(2_000)

    // Key 1 is invalidated while its failing load is paused.
    const gate = table.holdNextLoad()
    const reading = rows.get(1)
    await gate.reached
    await rows.invalidate(1)
    gate.open()
    await expect(reading).rejects.toBe(table.error)

    expect(await versionOf(rows.get(2))).toBe(1)
    expect(rows.stats.staleHits).toBe(1)
    expect(cache.eventTypes()).toEqual(['load-failed'])

    await clock.advance(4_000) // to the end of `staleIfErrorMs`
    await expect(rows.get(2)).rejects.toBe(table.error)
  })

  it('a value is cached by its second load even if hundreds of other tags change during every load', async () => {
    const { cache, table, rows } = setUp({ tags: () => ['mine'] })
    // The store remembers only 500 tag invalidations, so it cannot prove that the new tag survived the first load.
    const otherTags = range(501).map(String)

    for (const _ of range(4)) await rows.get(1, (id) => cache.invalidateTag(otherTags).then(() => table.load(id)))

    expect(table.loads).toBe(2)
  })

  it('callers of an eventual namespace cannot mutate the value that other callers read', async () => {
    const { cache } = setUp()
    const load = () => ({ list: [1], at: new Date(1), map: new Map([[1, { n: 1 }]]) })
    const things = cache.namespace('things', { consistency: 'eventual', load })

    // Callers share one deeply frozen object.
    const thing = await things.get({ id: 1 })
    expect(await things.get({ id: 1 })).toBe(thing)
    expect(() => thing.list.push(2)).toThrow(TypeError)
    expect(() => thing.at.setTime(2)).toThrow(TypeError)
    expect(() => thing.map.clear()).toThrow(TypeError)
    expect(Object.isFrozen(thing.map.get(1))).toBe(true)
    expect(thing).toStrictEqual(load())

    // A buffer cannot be frozen, so each caller gets a copy.
    const files = cache.namespace('files', { consistency: 'eventual', load: () => Buffer.from([1]) })
    for (const _ of range(2)) (await files.get(1)).fill(0)
    expect(await files.get(1)).toEqual(Buffer.from([1]))
    expect(files.stats.memoryHits).toBe(2)
  })
})

describe('writes', () => {
  it('a failed update invalidates immediately, and again after 10 seconds in case it commits late', async () => {
    const { clock, table, rows } = setUp()
    await rows.get(1)

    table.write(1)
    await expect(rows.update(1, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')
    expect(await versionOf(rows.get(1))).toBe(2)

    table.write(1) // the late commit
    await clock.advance(10_000)
    expect(await versionOf(rows.get(1))).toBe(3)
  })

  it('a nested transaction invalidates when it ends, and again when the outer one ends', async () => {
    const { cache, table, rows } = setUp()
    await rows.get(1)
    table.write(1)

    // The outer transaction pauses after the inner one has ended.
    const gate = new Gate()
    const outer = cache.transaction(() => cache.transaction(() => rows.invalidate(1)).then(gate.wait))
    await gate.reached
    expect(await versionOf(rows.get(1))).toBe(2)

    table.write(1)
    gate.open()
    await outer
    expect(await versionOf(rows.get(1))).toBe(3)
  })

  it('an invalidation that runs after its transaction has ended is sent immediately', async () => {
    const { cache, table, rows } = setUp()
    const gate = new Gate()
    void cache.transaction(new Gate().wait) // an unrelated transaction that stays open
    // The array keeps the transaction from awaiting the promise inside it.
    const [lateInvalidation] = await cache.transaction(async () => [gate.wait().then(() => rows.invalidate(1))])
    await rows.get(1)
    table.write(1)

    gate.open()
    await lateInvalidation

    expect(await versionOf(rows.get(1))).toBe(2)
  })

  it('set inside a transaction does not cache a row that may be rolled back', async () => {
    const { cache, rows } = setUp({ save: async (_, row) => row, version: (row) => `${row.version}` })
    await rows.get(1)

    const gate = new Gate()
    void cache.transaction(() => rows.set(1, { id: 1, version: 2, org: 'a' }).then(gate.wait))
    await gate.reached

    expect(await versionOf(rows.get(1))).toBe(1)
  })

  it('a transaction holds its strong locks until it ends, and can update a key twice', async () => {
    const { clock, cache, rows } = setUp({ consistency: 'strong' })
    const order: string[] = []
    const update = (name: string) => rows.update(1, async () => order.push(name))

    // The transaction pauses between its two updates, while another update waits for the key's lock.
    const gate = new Gate()
    void cache.transaction(() =>
      update('first')
        .then(gate.wait)
        .then(() => update('second')),
    )
    const otherUpdate = update('other')
    await clock.advance(1_000)
    gate.open()
    await otherUpdate

    expect(order).toEqual(['first', 'second', 'other'])
  })

  it('invalidate inside a transaction does not wait for the lock of a running strong write', async () => {
    const { cache, rows } = setUp({ consistency: 'strong' })
    const gate = new Gate()
    void rows.update(1, gate.wait)
    await gate.reached

    await expect(cache.transaction(() => rows.invalidate(1))).resolves.toBeUndefined()
  })

  it('a strong write that hangs is aborted, and the write that waited for it gets a full writeTimeoutMs', async () => {
    const { clock, rows } = setUp({ consistency: 'strong', writeTimeoutMs: 1_000 })
    const signals: AbortSignal[] = []

    // Both writes hang. The second one locks key 1 immediately, but gets key 2 only after the first times out.
    // By then its lock on key 1 has expired, so it takes both locks again.
    for (const keys of [[2], [1, 2]]) void rows.update(keys, ({ signal }) => new Promise(() => signals.push(signal)))
    await clock.advance(1_900)

    expect(signals.map(({ reason }) => reason?.name)).toEqual(['TimeoutError', undefined])
  })

  it('a closed cache rejects new calls, but lets a running transaction invalidate', async () => {
    const { cache, rows } = setUp()
    const gate = new Gate()
    const runningTransaction = cache.transaction(() => gate.wait().then(() => rows.invalidate(1)))

    await cache[Symbol.asyncDispose]()
    const calls = [rows.get(1), rows.getMany([1]), rows.invalidate(1), rows.clear(), cache.invalidateTag('a')]
    await Promise.all(calls.map((call) => expect(call).rejects.toThrow(ClosedError)))

    gate.open()
    await runningTransaction
  })
})

describe('arguments', () => {
  const load = () => ({})
  const createNamespace = (options: object) => createCache().namespace('things', options)

  it.each(['staleIfErrorMs', 'staleWhileRevalidateMs'])("'strong' accepts a %s of 0", (name) => {
    expect(() => createNamespace({ consistency: 'strong', [name]: 0 })).not.toThrow()
  })

  it.each<[string, () => unknown]>([
    ['ttl is not an option here: use ttlMs', () => createNamespace({ ttl: 5 })],
    ['ttlMs must be a number', () => createNamespace({ ttlMs: '5m' })],
    ['to ten years', () => createNamespace({ ttlMs: Number.POSITIVE_INFINITY })],
    ['consistency must be', () => createNamespace({ consistency: 'strict' })],
    ['staleIfErrorMs must be a number', () => createNamespace({ staleIfErrorMs: '5m' })],
    ['staleWhileRevalidateMs must be', () => createNamespace({ staleWhileRevalidateMs: -1 })],
    [
      "staleIfErrorMs cannot be used with 'strong'",
      () => createNamespace({ consistency: 'strong', staleIfErrorMs: 1 }),
    ],
    ["writeTimeoutMs needs consistency 'strong'", () => createNamespace({ writeTimeoutMs: 1 })],
    ['tags must be a function', () => createNamespace({ tags: ['a'] })],
    ['codec.encode must be a function', () => createNamespace({ codec: JSON })],
    ['name must not be empty', () => createCache().namespace('')],
    ['store must be created by redisCacheStore', () => createCache({ store: {} as never })],
    ['maxFallbackLoads must be a whole number', () => createCache({ maxFallbackLoads: -1 })],
    ['load is missing', () => createNamespace({}).get(1)],
    ['load is missing', () => createNamespace({}).invalidate(1, { reload: true })],
    ['save is missing', () => createNamespace({}).set(1, {})],
    ['key must be a string', () => createNamespace({ load }).get(undefined as never)],
    ['key must be a string', () => createNamespace({ load }).get(Number.NaN)],
    ['key.at must be a string', () => createNamespace({ load }).invalidate({ at: new Date(Number.NaN) })],
    ['key.ids[0] must be a string', () => createNamespace({ load }).get({ ids: [new Map()] })],
    ['key must be a string', () => createNamespace({ load }).get([1, 2])],
    ['shapeVersion must be a number, or a string', () => createNamespace({ shapeVersion: '' })],
    ['hitsInTransactions must be', () => createNamespace({ hitsInTransactions: 1 })],
    ['types must be an object', () => createCache({ types: [] as never })],
    ['types.Url.encode must be a function', () => createCache({ types: { Url: { class: URL } as never } })],
    ['at most 8192 UTF-16 code units', () => createNamespace({ load }).get('x'.repeat(8_193))],
    ['keys must be an array', () => createNamespace({ load }).getMany('ab' as never)],
    ['tag must be a non-empty string', () => createCache().invalidateTag(7 as never)],
    ['write must be a function', () => createNamespace({}).update(1, Promise.resolve() as never)],
    ['loadMany must return [key, value] pairs', () => createNamespace({ loadMany: () => [{ id: 1 }] }).get(1)],
    ['tags must return an array', () => createNamespace({ load, tags: () => 'a' }).get(1)],
    ['version must return a whole number', () => createNamespace({ load, version: () => new Date() }).get(1)],
    ['the result of ttlMs must be', () => createNamespace({ load, ttlMs: () => undefined }).get(1)],
  ])('an invalid argument is rejected with "%s"', async (message, call) => {
    const expectedError = { code: 'INVALID_ARGUMENT', message: expect.stringContaining(message) }

    // Some of these calls throw, and others reject.
    await expect(Promise.resolve().then(call)).rejects.toMatchObject(expectedError)
  })
})

it('repeated hits of an entry call the ttlMs function once, and again after 10,000 other entries', async () => {
  let callsForKey0 = 0
  const ttlMs = (_: unknown, id: number) => {
    if (id === 0) callsForKey0++
    return 60_000
  }
  const { rows } = setUp({ ttlMs })
  await rows.getMany(range(10_001))

  callsForKey0 = 0
  for (const _ of range(3)) await rows.get(0)
  expect(callsForKey0).toBe(1)

  // The cache memoizes the result for at most 10,000 entries.
  await rows.getMany(range(10_001))
  await rows.get(0)
  expect(callsForKey0).toBe(2)
})
