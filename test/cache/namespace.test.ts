// One cache on the memory store and a virtual clock: expiry, timeouts, transactions, memory and bad arguments.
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

describe.each(['eventual', 'read-after-write', 'strong'] as const)('with %s', (consistency) => {
  it('the ttl counts from the start of the load', async () => {
    const { clock, table, rows } = setUp({ consistency, ttlMs: 4_000 })
    const gate = table.holdNextLoad()
    void rows.get(1)
    await clock.advance(3_000)
    table.write(1)
    gate.open()
    await clock.advance(590)
    expect(await versionOf(rows.get(1))).toBe(1)
    await clock.advance(410)
    expect(await versionOf(rows.get(1))).toBe(2)
    expect(rows.stats.loadMs).toBe(3_000)
  })

  it('a read after invalidate does not wait for the overtaken load', async () => {
    const { table, rows } = setUp({ consistency })
    const gate = table.holdNextLoad()
    const early = rows.get(1)
    await gate.reached
    table.write(1)
    await rows.invalidate(1)
    expect(await versionOf(rows.get(1))).toBe(2)
    gate.open()
    await early
    expect(await versionOf(rows.get(1))).toBe(2)
  })

  it('clear takes no time without a shared store, and no timer keeps the process alive', async () => {
    const { clock, table, rows } = setUp({ consistency })
    await rows.update(1, async () => {})
    await rows.get(1)
    table.write(1)
    await rows.clear()
    expect(await versionOf(rows.get(1))).toBe(2)
    expect(clock.keepsAlive).toBe(false)
  })

  it('a read inside a transaction neither uses nor fills the cache', async () => {
    const { cache, rows } = setUp({ consistency })
    await rows.get(1)
    await cache.transaction(async () => {
      for (const id of [1, 2]) expect(await versionOf(rows.get(id, () => ({ id, version: 9, org: '' })))).toBe(9)
    })
    expect(await rows.getMany([1, 2])).toMatchObject([{ version: 1 }, { version: 1 }])
  })

  it.each([false, true])('reload loads only what was cached (in a transaction: %s)', async (inside) => {
    const { cache, table, rows } = setUp({ consistency })
    await rows.get(1)
    table.write(1)
    const invalidate = () => rows.invalidate([1, 2], { reload: true })
    await (inside ? cache.transaction(() => cache.transaction(invalidate)) : invalidate())
    expect(table.loads).toBe(2)
    expect([await versionOf(rows.get(1)), table.loads]).toEqual([2, 2])
  })

  it('a reload that fails is reported, and invalidate resolves', async () => {
    const { cache, table, rows } = setUp({ consistency })
    await rows.get(1)
    table.error = new Error('no connection')
    await rows.invalidate(1, { reload: true })
    expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'rows', key: 1, cause: table.error }])
  })

  it('a missing row is cached even if tags throws without a row', async () => {
    const { table, rows } = setUp({ consistency, tags: (row) => [row.org.toUpperCase()] })
    expect([await rows.get(-1), await rows.get(-1), table.loads]).toEqual([undefined, undefined, 1])
  })

  it('maxMemoryBytes evicts entries, and spares one that is read often', async () => {
    const { table, rows } = setUp({ consistency }, { maxMemoryBytes: 20_000 })
    for (const id of range(200)) await rows.getMany([0, id])
    expect(table.loads).toBe(200)
    await rows.get(1)
    expect(table.loads).toBe(201)
  })
})

describe('reads', () => {
  it('"not found" is cached for 10 seconds', async () => {
    const { clock, table, rows } = setUp()
    await rows.get(-1)
    table.write(-1)
    await clock.advance(8_900)
    expect(await rows.get(-1)).toBeUndefined()
    await clock.advance(1_100)
    expect(await versionOf(rows.get(-1))).toBe(1)
  })

  it('a ttl of 0 keeps a value out of the cache', async () => {
    const { rows } = setUp({ ttlMs: (row) => (row ? 1_000 : 0), staleWhileRevalidateMs: 1_000 })
    for (const _ of range(2)) await rows.getMany([1, -1])
    expect(rows.stats).toMatchObject({ loads: 3, hits: 1, discardedLoads: 0 })
  })

  it('42, "42" and 42n are one key, and the order of parts does not matter', async () => {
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
    await expect(clock.advanceUntil(reading, 5_000)).rejects.toThrow(LoadTimeoutError)
    expect(signal?.reason).toMatchObject({ code: 'LOAD_TIMEOUT', namespace: 'rows', key: 1 })
  })

  it('loadMany serves get too, and gets at most 1,000 keys at once', async () => {
    const sizes: number[] = []
    const doubles = setUp().cache.namespace('doubles', {
      loadMany(ids: readonly number[]) {
        sizes.push(ids.length)
        return ids.map((id) => [id, 2 * id] as const)
      },
    })
    expect(await doubles.getMany(range(1_500))).toEqual(range(1_500).map((id) => 2 * id))
    expect([await doubles.get(-1), await doubles.getMany([]), sizes]).toEqual([-2, [], [1_000, 500, 1]])
  })

  it('a failed revalidation is an event, and the expired value ends with staleWhileRevalidateMs', async () => {
    const { clock, cache, table, rows } = setUp({ ttlMs: 1_000, staleWhileRevalidateMs: 1_000 })
    await rows.get(1)
    table.error = new Error('no database')
    await clock.advance(1_000)
    expect(await Promise.all([rows.get(1), rows.get(1)].map(versionOf))).toEqual([1, 1])
    await clock.advance(1_000)
    expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'rows', key: 1, cause: table.error }])
    await expect(rows.get(1)).rejects.toBe(table.error)
  })

  it('staleIfErrorMs returns an expired value, but none that was invalidated during the load', async () => {
    const { clock, cache, table, rows } = setUp({ ttlMs: 1_000, staleIfErrorMs: 5_000 })
    await rows.getMany([1, 2])
    table.error = new Error('no database')
    await clock.advance(2_000)
    const gate = table.holdNextLoad()
    const reading = rows.get(1)
    await gate.reached
    await rows.invalidate(1)
    gate.open()
    await expect(reading).rejects.toBe(table.error)
    expect([await versionOf(rows.get(2)), rows.stats.staleHits, cache.eventTypes()]).toEqual([1, 1, ['load-failed']])
    await clock.advance(4_000)
    await expect(rows.get(2)).rejects.toBe(table.error)
  })

  it('a value is cached by its second load even if hundreds of other tags change during every load', async () => {
    const { cache, table, rows } = setUp({ tags: () => ['mine'] })
    const others = range(501).map(String)
    for (const _ of range(4)) await rows.get(1, (id) => cache.invalidateTag(others).then(() => table.load(id)))
    expect(table.loads).toBe(2)
  })

  it('callers of an eventual namespace cannot change what others read', async () => {
    const { cache } = setUp()
    const load = () => ({ list: [1], at: new Date(1), map: new Map([[1, { n: 1 }]]) })
    const things = cache.namespace('things', { consistency: 'eventual', load })
    const thing = await things.get({ id: 1 })
    expect(await things.get({ id: 1 })).toBe(thing)
    expect(() => thing.list.push(2)).toThrow(TypeError)
    expect(() => thing.at.setTime(2)).toThrow(TypeError)
    expect(() => thing.map.clear()).toThrow(TypeError)
    expect(Object.isFrozen(thing.map.get(1))).toBe(true)
    expect(thing).toStrictEqual(load())

    const files = cache.namespace('files', { consistency: 'eventual', load: () => Buffer.from([1]) })
    for (const _ of range(2)) (await files.get(1)).fill(0)
    expect([await files.get(1), files.stats.memoryHits]).toEqual([Buffer.from([1]), 2])
  })
})

describe('writes', () => {
  it('a failed update invalidates at once, and again after 10 seconds for a commit that lands late', async () => {
    const { clock, table, rows } = setUp()
    await rows.get(1)
    table.write(1)
    await expect(rows.update(1, () => Promise.reject(new Error('lost')))).rejects.toThrow('lost')
    expect(await versionOf(rows.get(1))).toBe(2)
    table.write(1)
    await clock.advance(10_000)
    expect(await versionOf(rows.get(1))).toBe(3)
  })

  it('a nested transaction invalidates when it ends, and again when the outer one ends', async () => {
    const { cache, table, rows } = setUp()
    await rows.get(1)
    table.write(1)
    const gate = new Gate()
    const outer = cache.transaction(() => cache.transaction(() => rows.invalidate(1)).then(gate.wait))
    await gate.reached
    expect(await versionOf(rows.get(1))).toBe(2)
    table.write(1)
    gate.open()
    await outer
    expect(await versionOf(rows.get(1))).toBe(3)
  })

  it('an invalidation that runs after its transaction has ended is sent at once', async () => {
    const { cache, table, rows } = setUp()
    const gate = new Gate()
    void cache.transaction(new Gate().wait)
    const [late] = await cache.transaction(async () => [gate.wait().then(() => rows.invalidate(1))])
    await rows.get(1)
    table.write(1)
    gate.open()
    await late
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

  it('a transaction keeps its strong locks to its end, and can update a key twice', async () => {
    const { clock, cache, rows } = setUp({ consistency: 'strong' })
    const order: string[] = []
    const update = (name: string) => rows.update(1, async () => order.push(name))
    const gate = new Gate()
    void cache.transaction(() =>
      update('first')
        .then(gate.wait)
        .then(() => update('second')),
    )
    const other = update('other')
    await clock.advance(1_000)
    gate.open()
    await other
    expect(order).toEqual(['first', 'second', 'other'])
  })

  it('invalidate inside a transaction does not wait for the strong lock', async () => {
    const { cache, rows } = setUp({ consistency: 'strong' })
    const gate = new Gate()
    void rows.update(1, gate.wait)
    await gate.reached
    await expect(cache.transaction(() => rows.invalidate(1))).resolves.toBeUndefined()
  })

  it('a strong write that hangs is aborted, and the next write gets the time of its own locks', async () => {
    const { clock, rows } = setUp({ consistency: 'strong', writeTimeoutMs: 1_000 })
    const signals: AbortSignal[] = []
    for (const keys of [[2], [1, 2]]) void rows.update(keys, ({ signal }) => new Promise(() => signals.push(signal)))
    await clock.advance(1_900)
    expect(signals.map(({ reason }) => reason?.name)).toEqual(['TimeoutError', undefined])
  })

  it('a closed cache refuses calls, but lets a running transaction invalidate', async () => {
    const { cache, rows } = setUp()
    const gate = new Gate()
    const running = cache.transaction(() => gate.wait().then(() => rows.invalidate(1)))
    await cache[Symbol.asyncDispose]()
    const calls = [rows.get(1), rows.getMany([1]), rows.invalidate(1), rows.clear(), cache.invalidateTag('a')]
    await Promise.all(calls.map((call) => expect(call).rejects.toThrow(ClosedError)))
    gate.open()
    await running
  })
})

describe('arguments', () => {
  const load = () => ({})
  const define = (options: object) => createCache().namespace('things', options)

  it.each(['staleIfErrorMs', 'staleWhileRevalidateMs'])("'strong' accepts a %s of 0", (name) => {
    expect(() => define({ consistency: 'strong', [name]: 0 })).not.toThrow()
  })

  it.each<[string, () => unknown]>([
    ['ttl is not an option here: use ttlMs', () => define({ ttl: 5 })],
    ['ttlMs must be a number', () => define({ ttlMs: '5m' })],
    ['to ten years', () => define({ ttlMs: Number.POSITIVE_INFINITY })],
    ['consistency must be', () => define({ consistency: 'strict' })],
    ['staleIfErrorMs must be a number', () => define({ staleIfErrorMs: '5m' })],
    ['staleWhileRevalidateMs must be', () => define({ staleWhileRevalidateMs: -1 })],
    ["staleIfErrorMs cannot be used with 'strong'", () => define({ consistency: 'strong', staleIfErrorMs: 1 })],
    ["writeTimeoutMs needs consistency 'strong'", () => define({ writeTimeoutMs: 1 })],
    ['tags must be a function', () => define({ tags: ['a'] })],
    ['codec.encode must be a function', () => define({ codec: JSON })],
    ['name must not be empty', () => createCache().namespace('')],
    ['store must be created by redisCacheStore', () => createCache({ store: {} as never })],
    ['maxFallbackLoads must be a whole number', () => createCache({ maxFallbackLoads: -1 })],
    ['load is missing', () => define({}).get(1)],
    ['load is missing', () => define({}).invalidate(1, { reload: true })],
    ['save is missing', () => define({}).set(1, {})],
    ['key must be a string', () => define({ load }).get(undefined as never)],
    ['key must be a string', () => define({ load }).get(Number.NaN)],
    ['key.at must be a string', () => define({ load }).invalidate({ at: new Date(Number.NaN) })],
    ['key.ids[0] must be a string', () => define({ load }).get({ ids: [new Map()] })],
    ['key must be a string', () => define({ load }).get([1, 2])],
    ['shapeVersion must be a number, or a string', () => define({ shapeVersion: '' })],
    ['hitsInTransactions must be', () => define({ hitsInTransactions: 1 })],
    ['types must be an object', () => createCache({ types: [] as never })],
    ['types.Url.encode must be a function', () => createCache({ types: { Url: { class: URL } as never } })],
    ['at most 8192 UTF-16 code units', () => define({ load }).get('x'.repeat(8_193))],
    ['keys must be an array', () => define({ load }).getMany('ab' as never)],
    ['tag must be a non-empty string', () => createCache().invalidateTag(7 as never)],
    ['write must be a function', () => define({}).update(1, Promise.resolve() as never)],
    ['loadMany must return [key, value] pairs', () => define({ loadMany: () => [{ id: 1 }] }).get(1)],
    ['tags must return an array', () => define({ load, tags: () => 'a' }).get(1)],
    ['version must return a whole number', () => define({ load, version: () => new Date() }).get(1)],
    ['the result of ttlMs must be', () => define({ load, ttlMs: () => undefined }).get(1)],
  ])('a bad argument is refused: %s', async (message, call) => {
    const refusal = { code: 'INVALID_ARGUMENT', message: expect.stringContaining(message) }
    await expect(Promise.resolve().then(call)).rejects.toMatchObject(refusal)
  })
})

it('hits call ttlMs once for each entry, and again after 10,000 other entries', async () => {
  let calls = 0
  const ttlMs = (_: unknown, id: number) => {
    if (id === 0) calls++
    return 60_000
  }
  const { rows } = setUp({ ttlMs })
  await rows.getMany(range(10_001))
  calls = 0
  for (const _ of range(3)) await rows.get(0)
  expect(calls).toBe(1)
  await rows.getMany(range(10_001))
  await rows.get(0)
  expect(calls).toBe(2)
})
