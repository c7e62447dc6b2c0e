// During a deploy, two releases of an application share a store, and their namespaces may have different options. Each
// release checks an entry against its own options to decide whether it is a hit.
import { expect, it } from 'vitest'
import { formatEntry, parseEntry } from '../../src/cache/backend/entry.js'
import { MemoryCacheStore } from '../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../src/cache/local/memory-budget.js'
import { computeShape } from '../../src/cache/names.js'
import type { CacheCodec, CacheTypes, NamespaceOptions } from '../../src/cache/types.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { openCache } from './helpers.js'

type ReleaseOptions = NamespaceOptions<number, string> & { readonly types?: CacheTypes }

const plain = { encode: (value: unknown) => `${value}`, decode: (text: string) => text }
const upperCase = { encode: (value: unknown) => `${value}`.toUpperCase(), decode: (text: string) => text.toLowerCase() }
const typesWith = (codec: CacheCodec): CacheTypes => ({ URL: { class: URL, ...codec } })

/** The previous release caches 'old'. Returns the namespace of the next release, whose loader returns 'new'. */
async function deploy(previous: ReleaseOptions, next: ReleaseOptions) {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const openRelease = ({ types = {}, ...options }: ReleaseOptions, value: string) =>
    openCache({ store, clock, types }).namespace('rows', { ttlMs: 600_000, ...options, load: () => value })

  await openRelease(previous, 'old').get(1)
  return { clock, rows: openRelease(next, 'new') }
}

// Each row has the options of the previous release, and then those of the next one.
it.each<[string, ReleaseOptions, ReleaseOptions]>([
  ['without tags', {}, { tags: () => ['a'] }],
  ['without one of the tags', { tags: () => ['a'] }, { tags: () => ['a', 'b'] }],
  ['with a longer TTL', {}, { ttlMs: 599_000 }],
  ['with a longer TTL and tags', { tags: () => ['a'] }, { tags: () => ['a'], ttlMs: 1_000 }],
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
])('an entry that the previous release wrote %s is a miss, and its replacement is a hit', async (_, previous, next) => {
  const { rows } = await deploy(previous, next)

  expect(await rows.get(1)).toBe('new')
  expect(await rows.get(1)).toBe('new')
  expect(rows.stats.hits).toBe(1)
})

it.each<[string, ReleaseOptions, ReleaseOptions]>([
  ['with more tags', { tags: () => ['a', 'b'] }, { tags: () => ['a'] }],
  ['with a shorter TTL', { ttlMs: 1_000.5 }, {}],
  ['with the same fractional TTL', { ttlMs: 1_000.5 }, { ttlMs: 1_000.5 }],
  [
    'by different code with the same codec version',
    { codec: { ...plain, version: 1 } },
    { codec: { ...upperCase, version: '1' } },
  ],
  [
    'by different code with the same type version',
    { types: typesWith({ ...plain, version: 0 }) },
    { types: typesWith({ ...upperCase, version: 0 }) },
  ],
  ['with a copy of the codec', { codec: plain }, { codec: { ...plain } }],
  [
    'with a copy of the types',
    { shapeVersion: 1, types: typesWith(plain) },
    { shapeVersion: '1', types: typesWith(plain) },
  ],
])('an entry that the previous release wrote %s is a hit', async (_, previous, next) => {
  const { rows } = await deploy(previous, next)

  expect(await rows.get(1)).toBe('old')
})

it.each(['read-after-write', 'eventual'] as const)(
  "with %s, an entry with a longer TTL is a hit until the result of the next release's ttlMs function has passed",
  async (consistency) => {
    const { clock, rows } = await deploy({}, { consistency, ttlMs: () => 100_000 })
    expect(await rows.get(1)).toBe('old')

    for (let second = 0; second < 100; second++) await clock.advance(1_000).then(() => rows.get(1))

    expect(await rows.get(1)).toBe('new')
  },
)

it('only an entry without a shape name is written in format 1, and a missing TTL is parsed as NaN', () => {
  const entry = { epoch: 'e', freshUntilMs: 5, ttlMs: 36, version: '7', tags: ['a'], tagVersions: ['9'], payload: '0' }

  // A shape identifies the encoding, as `name&fingerprint`. The TTL is written in base 36, so 36 appears as `10`.
  expect(['', 'v2', '&f', 'v2&f'].map((shape) => formatEntry({ ...entry, shape }))).toEqual([
    '1 e 5 9,10 7 a\n0',
    '2 v2 e 5 9,10 7 a\n0',
    '1 e 5 9,10&f 7 a\n0',
    '2 v2 e 5 9,10&f 7 a\n0',
  ])

  // Older versions of Holdfast write no TTL.
  expect(parseEntry('1 e 5 9 7 a\n0')).toEqual({ ...entry, shape: '', ttlMs: Number.NaN })
})

it('a codec and a type without a version have the same shapes as in Holdfast 1.0.0', () => {
  const codec = { encode: String, decode: Number }

  expect(computeShape(undefined, codec, {})).toBe('h4042c2d1')
  expect(computeShape(2, undefined, typesWith(codec))).toBe('v2&24866840')
})
