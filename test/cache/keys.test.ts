// Any plain data is a key, with a name of its own in the store. The types of keys and values are inferred.
import fc from 'fast-check'
import { ObjectId } from 'mongodb'
import { expect, expectTypeOf, it } from 'vitest'
import type { CacheKey, Namespace } from '../../src/cache/index.js'
import { keyInMessage, keyText } from '../../src/cache/names.js'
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
  expect(keyInMessage({ id: a })).toBe(`id=${a.toHexString().slice(0, 8)}...`)
  await expect(openCache().namespace('things').get(a, String)).rejects.toThrow('a class in createCache({ types })')
})

it('no key has a brace or a space in its name, which would break hash tags and messages', () => {
  const parts = fc.anything({ withBigInt: true, maxDepth: 3, values: [fc.string(), fc.boolean(), fc.integer()] })
  fc.assert(
    fc.property(parts, (part) => !/[{}\s]/.test(keyText({ part }))),
    { seed: 1 },
  )
})

it('the names of strings, numbers and flat objects are those that earlier releases use', () => {
  const keys = [42, 'a b', 2n, {}, { org: 7, id: 'x&y' }, { org: 7, id: undefined }]
  expect(keys.map(keyText)).toEqual(['42', 'a%20;b', '2', '&', 'id=x%26;y&org=7', 'org=7'])
})

it('a key that contains itself is refused', () => {
  const key: Record<string, unknown> = {}
  key.self = key
  expect(() => keyText(key)).toThrow('nested deeper than 32 levels')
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
