// Values come back exactly, or are refused with their path.
import { runInNewContext } from 'node:vm'
import fc from 'fast-check'
import { expect, it } from 'vitest'
import { decode, encode } from '../../../src/cache/backend/codec.js'
import { NotCacheableError } from '../../../src/cache/index.js'
import { openCache } from '../helpers.js'

const throughUtf8 = (value: unknown) => decode(Buffer.from(encode(value)).toString())

it('random values of all supported types come back exactly', () => {
  const types = { withBigInt: true, withDate: true, withMap: true, withSet: true, withNullPrototype: true }
  const values = fc.anything({ ...types, stringUnit: 'binary', maxDepth: 3 })
  fc.assert(
    fc.property(values, (value) => void expect(throughUtf8(value)).toStrictEqual(value)),
    { seed: 1, numRuns: 500 },
  )
})

it.each([
  undefined,
  null,
  -0,
  Number.NaN,
  '\ud800',
  '!',
  '~',
  Buffer.from([0, 255]),
  new Uint8Array([1, 2, 3]).subarray(1),
  new Uint8Array([7]).buffer,
  new Date(Number.NaN),
  new Map([[new Date(1), new Set([1n])]]),
  { toJSON: 1 },
])('%o comes back exactly', (value) => {
  expect(throughUtf8(value)).toStrictEqual(value)
  expect(throughUtf8({ list: [value] })).toStrictEqual({ list: [value] })
})

it('a member named __proto__ stays a member, and a damaged text cannot reach a prototype', () => {
  const value = throughUtf8({ ['__proto__']: new Date(1) }) as object
  expect(Object.entries(value)).toEqual([['__proto__', new Date(1)]])
  expect(() => decode('![{},[["undefined","__proto__","added"]]]')).toThrow('no member')
})

it('values from the sandbox of a test runner are accepted', () => {
  expect(throughUtf8(runInNewContext('({ list: [new Date(1)] })'))).toEqual({ list: [new Date(1)] })
})

class Money {}
class Rows extends Array {}
const cycle: Record<string, unknown> = {}
cycle.self = cycle

it.each([
  ['.items[0].price', 'instance of Money', { items: [{ price: new Money() }] }],
  ['', '[...rows]', new Rows()],
  ['["a b"]', 'function', { 'a b': () => {} }],
  ['.self', 'contains itself', cycle],
  ['.list', 'holes', { list: new Array(2) }],
  ['', 'named properties', Object.assign([1], { count: 1 })],
  ['', 'symbol', { [Symbol('id')]: 1 }],
  ['', '16 MiB', 'é'.repeat(2 ** 23)],
])('get refuses a value at "%s": %s', async (path, reason, value) => {
  const error = await openCache()
    .namespace('things')
    .get(1, () => value)
    .catch((thrown) => thrown)
  expect(error).toBeInstanceOf(NotCacheableError)
  expect(error).toMatchObject({ code: 'NOT_CACHEABLE', path, message: expect.stringContaining(reason) })
})

it('a value of more than 1 MiB is cached and reported', async () => {
  const cache = openCache()
  const texts = cache.namespace('texts', { load: () => 'x'.repeat(2 ** 20) })
  await texts.get(1)
  await texts.get(1)
  expect(cache.events).toEqual([{ type: 'large-value', namespace: 'texts', key: 1, bytes: 2 ** 20 + 2 }])
})

it('a codec keeps class instances, and its entries are misses for a namespace without it', async () => {
  const cache = openCache()
  const codec = { encode: String, decode: (text: string) => new URL(text) }
  const links = cache.namespace('links', { codec, load: (id: number) => (id ? new URL('https://a.example') : null) })
  await links.getMany([0, 1])
  expect(await links.getMany([0, 1])).toStrictEqual([null, new URL('https://a.example')])
  expect(links.stats.hits).toBe(2)
  expect(await cache.namespace('links').get(1, () => 'plain')).toBe('plain')
})

it('a codec that returns no text is refused', async () => {
  const codec = { encode: () => Buffer.alloc(1) as never, decode: String }
  await expect(
    openCache()
      .namespace('a', { codec })
      .get(1, () => 1),
  ).rejects.toThrow('must return a well-formed string')
})
