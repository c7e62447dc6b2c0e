// Two releases with different options share a store. Each judges an entry by its own options.
import { expect, it } from 'vitest'
import { formatEntry, parseEntry } from '../../src/cache/backend/entry.js'
import { MemoryCacheStore } from '../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../src/cache/local/memory-budget.js'
import { computeShape } from '../../src/cache/names.js'
import type { CacheCodec, CacheTypes, NamespaceOptions } from '../../src/cache/types.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { openCache } from './helpers.js'

type Options = NamespaceOptions<number, string> & { readonly types?: CacheTypes }
const plain = { encode: (value: unknown) => `${value}`, decode: (text: string) => text }
const upperCase = { encode: (value: unknown) => `${value}`.toUpperCase(), decode: (text: string) => text.toLowerCase() }
const typesWith = (codec: CacheCodec): CacheTypes => ({ URL: { class: URL, ...codec } })

/** The last release caches 'old'. Returns the namespace of the next release, whose loader returns 'new'. */
async function deploy(last: Options, next: Options) {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const open = ({ types = {}, ...options }: Options, value: string) =>
    openCache({ store, clock, types }).namespace('rows', { ttlMs: 600_000, ...options, load: () => value })
  await open(last, 'old').get(1)
  return { clock, rows: open(next, 'new') }
}

it.each<[string, Options, Options]>([
  ['without tags', {}, { tags: () => ['a'] }],
  ['without one of the tags', { tags: () => ['a'] }, { tags: () => ['a', 'b'] }],
  ['with a longer ttl', {}, { ttlMs: 599_000 }],
  ['with a longer ttl and tags', { tags: () => ['a'] }, { tags: () => ['a'], ttlMs: 1_000 }],
  ['without the codec', {}, { codec: plain }],
  ['without the codec, in the same shapeVersion', { shapeVersion: 1 }, { shapeVersion: 1, codec: plain }],
  ['with another codec', { codec: upperCase }, { codec: plain }],
  [
    'with another codec, in the same shapeVersion',
    { shapeVersion: 1, codec: upperCase },
    { shapeVersion: 1, codec: plain },
  ],
  ['with another version of the codec', { codec: { ...plain, version: 1 } }, { codec: { ...plain, version: 2 } }],
  ['with another version of a type', { types: typesWith({ ...plain, version: 0 }) }, { types: typesWith(plain) }],
  ['with other types', { types: typesWith(upperCase) }, { types: typesWith(plain) }],
  [
    'with other types, in the same shapeVersion',
    { shapeVersion: 1, types: typesWith(upperCase) },
    { shapeVersion: 1, types: typesWith(plain) },
  ],
])('an entry that was written %s is a miss, and its replacement is a hit', async (_, last, next) => {
  const { rows } = await deploy(last, next)
  expect([await rows.get(1), await rows.get(1), rows.stats.hits]).toEqual(['new', 'new', 1])
})

it.each<[string, Options, Options]>([
  ['with more tags', { tags: () => ['a', 'b'] }, { tags: () => ['a'] }],
  ['with a shorter ttl', { ttlMs: 1_000.5 }, {}],
  ['with the same fractional ttl', { ttlMs: 1_000.5 }, { ttlMs: 1_000.5 }],
  [
    'by other code of the same codec version',
    { codec: { ...plain, version: 1 } },
    { codec: { ...upperCase, version: '1' } },
  ],
  [
    'by other code of the same type version',
    { types: typesWith({ ...plain, version: 0 }) },
    { types: typesWith({ ...upperCase, version: 0 }) },
  ],
  ['with a copy of the codec', { codec: plain }, { codec: { ...plain } }],
  [
    'with a copy of the types',
    { shapeVersion: 1, types: typesWith(plain) },
    { shapeVersion: '1', types: typesWith(plain) },
  ],
])('an entry that was written %s is a hit', async (_, last, next) => {
  expect(await (await deploy(last, next)).rows.get(1)).toBe('old')
})

it.each(['read-after-write', 'eventual'] as const)(
  'with %s, a ttl function limits the age of an older entry',
  async (consistency) => {
    const { clock, rows } = await deploy({}, { consistency, ttlMs: () => 100_000 })
    expect(await rows.get(1)).toBe('old')
    for (let second = 0; second < 100; second++) await clock.advance(1_000).then(() => rows.get(1))
    expect(await rows.get(1)).toBe('new')
  },
)

it('only an entry without a shape has the first format, and a header without a ttl has none', () => {
  const entry = { epoch: 'e', freshUntilMs: 5, ttlMs: 36, version: '7', tags: ['a'], tagVersions: ['9'], payload: '0' }
  expect(['', 'v2', '&f', 'v2&f'].map((shape) => formatEntry({ ...entry, shape }))).toEqual([
    '1 e 5 9,10 7 a\n0',
    '2 v2 e 5 9,10 7 a\n0',
    '1 e 5 9,10&f 7 a\n0',
    '2 v2 e 5 9,10&f 7 a\n0',
  ])
  expect(parseEntry('1 e 5 9 7 a\n0')).toEqual({ ...entry, shape: '', ttlMs: Number.NaN })
})

it('a codec and a type without a version have the shapes of Holdfast 1.0.0', () => {
  const codec = { encode: String, decode: Number }
  expect([computeShape(undefined, codec, {}), computeShape(2, undefined, typesWith(codec))]).toEqual([
    'h4042c2d1',
    'v2&24866840',
  ])
})
