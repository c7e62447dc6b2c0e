// Any plain data is a key, with a name of its own in the store. The types of keys and values are inferred.
import { inspect } from 'node:util'
import fc from 'fast-check'
import { ObjectId } from 'mongodb'
import { describe, expect, expectTypeOf, it } from 'vitest'
import type { CacheKey, Namespace } from '../../src/cache/index.js'
import { describeCacheKey, encodeCacheKey } from '../../src/cache/names.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { openCache } from './helpers.js'

it('keys of plain data reach the loader as they were, stay apart, and are invalidated by an equal key', async () => {
  const scalars = [true, 'true', false, null, 'null', '%:null', new Date(0), new Date(1), 0, new Uint8Array([0]), '00']
  const members = [...scalars, [], [[]], [''], [undefined], [1, 2], [2, 1], ['1,2'], [[1], 2], {}, { b: [1] }, { b: 1 }]
  const keys: CacheKey[] = [...scalars, {}, ...members.map((a) => ({ a }))]
  const things = openCache().namespace('things', { load: (key: CacheKey) => ({ key }) })
  for (const _ of [1, 2]) expect(await things.getMany(keys)).toStrictEqual(keys.map((key) => ({ key })))
  await things.invalidate(structuredClone(keys))
  await things.getMany(keys)
  expect(things.stats).toMatchObject({ loads: 2 * keys.length, hits: keys.length })
})

it('an ObjectId of `types` reaches the loader, is cached in values, and is the same key as its hex string', async () => {
  const type = { class: ObjectId, encode: (id: ObjectId) => id.toHexString(), decode: ObjectId.createFromHexString }
  const things = openCache({ types: { ObjectId: type } }).namespace('things', { load: (key: CacheKey) => ({ key }) })
  const [a, b] = [new ObjectId(), new ObjectId()]
  const keys = [a, b, { ids: [a] }]
  for (const _ of [1, 2]) expect(await things.getMany(keys)).toStrictEqual(keys.map((key) => ({ key })))
  await things.invalidate([a.toHexString(), { ids: [new ObjectId(a)] }])
  await things.getMany(keys)
  expect(things.stats).toMatchObject({ loads: 5, hits: 4 })
  expect(describeCacheKey({ id: a })).toBe(`id=${a.toHexString().slice(0, 8)}...`)
  await expect(openCache().namespace('things').get(a, String)).rejects.toThrow('a class in createCache({ types })')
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
  expect(
    [
      { a1: 1, a: 2 },
      { b: 3, a: 2, a1: 1 },
    ].map(encodeCacheKey),
  ).toEqual(['a1=1&a=2', 'a1=1&a=2&b=3'])
})

it('a key that contains itself is refused', () => {
  const key: Record<string, unknown> = {}
  key.self = key
  expect(() => encodeCacheKey(key)).toThrow('nested deeper than 32 levels')
})

it('a caller that changes its key during the load does not change what the loader gets', async () => {
  const key = { ids: [1], since: new Date(1) }
  const reading = openCache()
    .namespace('things')
    .get(key, (own) => own)
  key.ids.push(2)
  key.since.setTime(2)
  expect(await reading).toEqual({ ids: [1], since: new Date(1) })
})

it('get has the type of its loader in a namespace without a type, and an interface is a key', async () => {
  interface Filter {
    readonly org: number
    readonly roles?: string[]
  }
  const cache = openCache()
  const name = await cache.namespace('names').get(1, async (id: number) => `user ${id}`)
  const counts = cache.namespace('counts', { load: (filter: Filter) => filter.org })
  const typed: Namespace<number, string | undefined> = cache.namespace('names')
  expectTypeOf(name).toEqualTypeOf<string>()
  expectTypeOf(await typed.get(1, () => 'other')).toEqualTypeOf<string | undefined>()
  expect([name, await counts.get({ org: 7 })]).toEqual(['user 1', 7])
})

const OR: symbol = Symbol.for('or')
const described = (key: CacheKey): string => inspect(key, { depth: null, sorted: true })

/** Few names and values, so that many keys differ only in their symbols. */
const { filter } = fc.letrec<{ filter: CacheKey; part: unknown }>((tie) => ({
  filter: fc
    .array(fc.tuple(fc.constantFrom<PropertyKey>('where', OR, Symbol('in')), tie('part')), { maxLength: 2 })
    .map((members) => Object.fromEntries(members)),
  part: fc.oneof({ maxDepth: 2 }, fc.constantFrom('ada', 'grace'), tie('filter'), fc.tuple(tie('filter'))),
}))

describe.each(['read-after-write', 'eventual', 'strong'] as const)('with the consistency %s', (consistency) => {
  it.each([
    ['load', { load: described }],
    ['loadMany', { loadMany: (keys: readonly CacheKey[]) => keys.map((key) => [key, described(key)] as const) }],
  ])('two keys that differ never share a value of %s, even if they differ only in symbols', async (_, loader) => {
    captureWarnings()
    const staysApart = fc.asyncProperty(fc.array(filter, { minLength: 6 }), async (keys) => {
      const cache = openCache()
      const things = cache.namespace<CacheKey, string>('things', { consistency, hitsInTransactions: true, ...loader })
      const getEach = () => Promise.all(keys.map((key) => things.get(key)))
      const getMany = () => things.getMany(keys)
      for (const read of [getEach, getEach, getMany, getEach]) expect(await read()).toEqual(keys.map(described))
      for (const read of [getEach, getMany]) expect(await cache.transaction(read)).toEqual(keys.map(described))
    })
    await fc.assert(staysApart, { seed: 1, numRuns: 25 })
  })

  it('keys with a harmless symbol share one loadMany, and invalidate the keys without it', async () => {
    captureWarnings()
    const marked = (id: number) => {
      const key = { id }
      return Object.assign(key, { [Symbol('trace')]: { key, end() {} } })
    }
    let version = 1
    const loadMany = (keys: readonly { id: number }[]) => keys.map(({ id }) => [{ id }, version] as const)
    const users = openCache().namespace('users', { consistency, loadMany })
    expect([await users.getMany([marked(7), marked(8)]), users.stats.loads]).toEqual([[1, 1], 1])
    await users.update({ id: 7 }, async () => version++)
    expect([await users.get(marked(7)), await users.get({ id: 7 })]).toEqual([2, 2])
    await users.update(marked(7), async () => version++)
    expect(await users.get({ id: 7 })).toBe(3)
  })
})

it.each([
  ['an enumerable symbol is not cached, and warns', { id: 1, [OR]: 1 }, 2, [/^HOLDFAST_CACHE_MISTAKE: .*symbol/]],
  ['a hidden symbol is cached', Object.defineProperty({ id: 1 }, OR, { value: 1 }), 1, []],
  ['a custom inspect function is cached', { id: 1, [inspect.custom]: () => 'key' }, 1, []],
])('a key with %s', async (_, key, loads, warnings) => {
  const [printed, clock] = [captureWarnings(), new VirtualClock()]
  const things = openCache({ clock }).namespace('things', { load: described })
  for (const _ of [1, 2]) await clock.advanceUntil(things.get(key))
  expect(things.stats.loads).toBe(loads)
  expect(printed).toEqual(warnings.map((pattern) => expect.stringMatching(pattern)))
})

it('two instances of `types` whose encoded forms differ only in symbols do not share a value', async () => {
  captureWarnings()
  class Query {
    where: object = {}
  }
  const decode = (where: object) => Object.assign(new Query(), { where })
  const types = { Query: { class: Query, encode: ({ where }: Query) => where, decode } }
  const things = openCache({ types }).namespace('things', { consistency: 'eventual', load: described })
  for (const key of [{}, {}, { [OR]: 'ada' }, { [OR]: 'grace' }].map(decode)) {
    expect(await things.get(key)).toBe(described(key))
  }
})

it('set passes the symbols of its key to save, and does not cache the row for the key without them', async () => {
  const saved: CacheKey[] = []
  const rows = openCache().namespace<CacheKey, { owner: string; version: number }>('rows', {
    load: (_: CacheKey) => ({ owner: 'everyone', version: 1 }),
    save: async (key, row) => {
      saved.push(key)
      return row
    },
    version: (row) => row.version,
  })
  await rows.get({})
  await rows.set({ [OR]: 'ada' }, { owner: 'ada', version: 2 })
  expect([saved, (await rows.get({})).owner]).toEqual([[{ [OR]: 'ada' }], 'everyone'])
})

it('the timeout of a key with a symbol blames a transaction only inside one', async () => {
  captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  const read = () => cache.namespace('things').get({ [OR]: 1 }, () => new Promise(() => {}))
  await expect(clock.advanceUntil(read())).rejects.toThrow('raise loadTimeoutMs')
  await expect(clock.advanceUntil(cache.transaction(read))).rejects.toThrow('inside a transaction')
})
