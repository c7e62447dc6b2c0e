// @module-tag isolated
// Cache keys: any plain data can be a key, and different keys get different names in the store. Also covers the type
// inference for keys and values, and keys with symbol properties, which a name cannot represent.
import { inspect } from 'node:util'
import fc from 'fast-check'
import { ObjectId } from 'mongodb'
import { describe, expect, expectTypeOf, it } from 'vitest'
import type { CacheKey, Namespace } from '../../src/cache/index.js'
import { describeCacheKey, encodeCacheKey } from '../../src/cache/names.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { openCache } from './helpers.js'

it('plain data keys reach the loader unchanged, never collide, and are invalidated by an equal key', async () => {
  // Many of these would collide if they were simply converted to strings.
  const scalars = [true, 'true', false, null, 'null', '%:null', new Date(0), new Date(1), 0, new Uint8Array([0]), '00']
  const propertyValues = [
    ...scalars,
    [],
    [[]],
    [''],
    [undefined],
    [1, 2],
    [2, 1],
    ['1,2'],
    [[1], 2],
    {},
    { b: [1] },
    { b: 1 },
  ]
  const keys: CacheKey[] = [...scalars, {}, ...propertyValues.map((value) => ({ a: value }))]
  const things = openCache().namespace('things', { load: (key: CacheKey) => ({ key }) })

  // The first pass loads each key, and the second one hits.
  for (const _ of [1, 2]) expect(await things.getMany(keys)).toStrictEqual(keys.map((key) => ({ key })))

  await things.invalidate(structuredClone(keys))
  await things.getMany(keys)
  expect(things.stats).toMatchObject({ loads: 2 * keys.length, hits: keys.length })
})

it('a registered ObjectId works in keys and values, and is the same key as its hex string', async () => {
  const type = { class: ObjectId, encode: (id: ObjectId) => id.toHexString(), decode: ObjectId.createFromHexString }
  const things = openCache({ types: { ObjectId: type } }).namespace('things', { load: (key: CacheKey) => ({ key }) })
  const id = new ObjectId()
  const otherId = new ObjectId()
  const keys = [id, otherId, { ids: [id] }]

  // The first pass loads each key, and the second one hits.
  for (const _ of [1, 2]) expect(await things.getMany(keys)).toStrictEqual(keys.map((key) => ({ key })))

  await things.invalidate([id.toHexString(), { ids: [new ObjectId(id)] }])
  await things.getMany(keys)
  expect(things.stats).toMatchObject({ loads: 5, hits: 4 }) // only `otherId` stayed cached

  expect(describeCacheKey({ id })).toBe(`id=${id.toHexString().slice(0, 8)}...`)

  // A cache without `types` rejects the key.
  await expect(openCache().namespace('things').get(id, String)).rejects.toThrow('a class in createCache({ types })')
})

it('no key has a brace or a space in its name, which would break hash tags and messages', () => {
  const parts = fc.anything({ withBigInt: true, maxDepth: 3, values: [fc.string(), fc.boolean(), fc.integer()] })

  fc.assert(
    fc.property(parts, (part) => !/[{}\s]/.test(encodeCacheKey({ part }))),
    { seed: 1 },
  )
})

it('the names of strings, numbers and flat objects are those that earlier releases use', () => {
  const keys = [42, 'a b', 2n, {}, { org: 7, id: 'x&y' }, { org: 7, id: undefined }]
  expect(keys.map(encodeCacheKey)).toEqual(['42', 'a%20;b', '2', '&', 'id=x%26;y&org=7', 'org=7'])

  // Whole `name=value` pairs are sorted, so `a1=` comes before `a=`. Two properties take a separate code path.
  expect(encodeCacheKey({ a1: 1, a: 2 })).toBe('a1=1&a=2')
  expect(encodeCacheKey({ b: 3, a: 2, a1: 1 })).toBe('a1=1&a=2&b=3')
})

it('a key that contains itself is rejected', () => {
  const key: Record<string, unknown> = {}
  key.self = key

  expect(() => encodeCacheKey(key)).toThrow('nested deeper than 32 levels')
})

it('the loader gets the original key even if the caller mutates it after the call', async () => {
  const key = { ids: [1], since: new Date(1) }
  const reading = openCache()
    .namespace('things')
    .get(key, (loaderKey) => loaderKey)

  key.ids.push(2)
  key.since.setTime(2)

  expect(await reading).toEqual({ ids: [1], since: new Date(1) })
})

it('get in an untyped namespace infers its type from the loader, and an interface can be the key type', async () => {
  interface Filter {
    readonly org: number
    readonly roles?: string[]
  }
  const cache = openCache()
  const name = await cache.namespace('names').get(1, async (id: number) => `user ${id}`)
  const counts = cache.namespace('counts', { load: (filter: Filter) => filter.org })
  const typedNames: Namespace<number, string | undefined> = cache.namespace('names')

  expectTypeOf(name).toEqualTypeOf<string>()
  expectTypeOf(await typedNames.get(1, () => 'other')).toEqualTypeOf<string | undefined>()
  expect(name).toBe('user 1')
  expect(await counts.get({ org: 7 })).toBe(7)
})

/** Like Sequelize's `Op.or`. The name of a key omits symbol properties, although they can change the query. */
const OR: symbol = Symbol.for('or')
/** As a loader, this returns a different value for each key, because `inspect` also prints symbols. */
const inspectKey = (key: CacheKey): string => inspect(key, { depth: null, sorted: true })

/** Generates query filters from few names and values, so that many keys differ only in their symbols. */
const { filter: arbitraryFilter } = fc.letrec<{ filter: CacheKey; part: unknown }>((tie) => ({
  filter: fc
    .array(fc.tuple(fc.constantFrom<PropertyKey>('where', OR, Symbol('in')), tie('part')), { maxLength: 2 })
    .map((members) => Object.fromEntries(members)),
  part: fc.oneof({ maxDepth: 2 }, fc.constantFrom('ada', 'grace'), tie('filter'), fc.tuple(tie('filter'))),
}))

describe.each(['read-after-write', 'eventual', 'strong'] as const)('with the consistency %s', (consistency) => {
  it.each([
    ['load', { load: inspectKey }],
    ['loadMany', { loadMany: (keys: readonly CacheKey[]) => keys.map((key) => [key, inspectKey(key)] as const) }],
  ])('with %s, different keys never share a value, even if they differ only in symbols', async (_, loader) => {
    captureWarnings()
    const eachKeyGetsItsOwnValue = fc.asyncProperty(fc.array(arbitraryFilter, { minLength: 6 }), async (keys) => {
      const cache = openCache()
      const things = cache.namespace<CacheKey, string>('things', { consistency, hitsInTransactions: true, ...loader })
      const getEach = () => Promise.all(keys.map((key) => things.get(key)))
      const getMany = () => things.getMany(keys)

      for (const read of [getEach, getEach, getMany, getEach]) expect(await read()).toEqual(keys.map(inspectKey))
      for (const read of [getEach, getMany]) expect(await cache.transaction(read)).toEqual(keys.map(inspectKey))
    })

    await fc.assert(eachKeyGetsItsOwnValue, { seed: 1, numRuns: 25 })
  })

  it('keys with an unused symbol share one loadMany, and are invalidated together with the plain key', async () => {
    captureWarnings()
    // The symbol's value has a cycle and a function, so it would not be valid as a part of a key.
    const tracedKey = (id: number) => {
      const key = { id }
      return Object.assign(key, { [Symbol('trace')]: { key, end() {} } })
    }
    let version = 1
    const loadMany = (keys: readonly { id: number }[]) => keys.map(({ id }) => [{ id }, version] as const)
    const users = openCache().namespace('users', { consistency, loadMany })

    expect(await users.getMany([tracedKey(7), tracedKey(8)])).toEqual([1, 1])
    expect(users.stats.loads).toBe(1)

    await users.update({ id: 7 }, async () => version++)
    expect(await users.get(tracedKey(7))).toBe(2)
    expect(await users.get({ id: 7 })).toBe(2)

    await users.update(tracedKey(7), async () => version++)
    expect(await users.get({ id: 7 })).toBe(3)
  })
})

it.each([
  [
    'an enumerable symbol is not cached, and causes a warning',
    { id: 1, [OR]: 1 },
    2,
    [/^HOLDFAST_CACHE_MISTAKE: .*symbol/],
  ],
  ['a non-enumerable symbol is cached', Object.defineProperty({ id: 1 }, OR, { value: 1 }), 1, []],
  ['a custom inspect function is cached', { id: 1, [inspect.custom]: () => 'key' }, 1, []],
])('a key with %s', async (_, key, expectedLoads, warningPatterns) => {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const things = openCache({ clock }).namespace('things', { load: inspectKey })

  for (const _ of [1, 2]) await clock.advanceUntil(things.get(key))

  expect(things.stats.loads).toBe(expectedLoads)
  expect(warnings).toEqual(warningPatterns.map((pattern) => expect.stringMatching(pattern)))
})

it('two instances of a class in `types` whose encoded forms differ only in symbols do not share a value', async () => {
  captureWarnings()
  class Query {
    where: object = {}
  }
  const decode = (where: object) => Object.assign(new Query(), { where })
  const types = { Query: { class: Query, encode: ({ where }: Query) => where, decode } }
  const things = openCache({ types }).namespace('things', { consistency: 'eventual', load: inspectKey })

  // The first two reads cache the empty query, which has the same name as the two queries with a symbol.
  for (const key of [{}, {}, { [OR]: 'ada' }, { [OR]: 'grace' }].map(decode)) {
    expect(await things.get(key)).toBe(inspectKey(key))
  }
})

it('set passes the symbols of its key to save, and does not cache the row for the key without them', async () => {
  const savedKeys: CacheKey[] = []
  const rows = openCache().namespace<CacheKey, { owner: string; version: number }>('rows', {
    load: (_: CacheKey) => ({ owner: 'everyone', version: 1 }),
    save: async (key, row) => {
      savedKeys.push(key)
      return row
    },
    version: (row) => row.version,
  })
  await rows.get({})

  await rows.set({ [OR]: 'ada' }, { owner: 'ada', version: 2 })
  const { owner } = await rows.get({})

  expect(savedKeys).toEqual([{ [OR]: 'ada' }])
  expect(owner).toBe('everyone')
})

it('the load timeout of a key with a symbol mentions a transaction only if the read is inside one', async () => {
  captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  const read = () => cache.namespace('things').get({ [OR]: 1 }, () => new Promise(() => {}))

  await expect(clock.advanceUntil(read())).rejects.toThrow('raise loadTimeoutMs')
  await expect(clock.advanceUntil(cache.transaction(read))).rejects.toThrow('inside a transaction')
})
