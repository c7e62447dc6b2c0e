// The options and features of the cache that the simulation of pairs combines.
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'

/** The field of a row whose class the cache can keep only through `types` or `codec`. */
export class Money {
  constructor(readonly cents: number) {}
}

export interface Row {
  readonly key: number
  readonly version: number
  /** The release whose code has made the object. */
  readonly release: number
  readonly price: Money | number
}

export type WriteKind = 'invalidate' | 'update' | 'transaction' | 'ambient' | 'set' | 'tag' | 'clear' | 'external'

export interface Feature {
  readonly cacheOptions?: CacheOptions
  readonly namespaceOptions?: NamespaceOptions<number, Row>
  readonly writes?: readonly WriteKind[]
}

/** A feature without options here needs parts of the run, so deployment.ts or pairs.ts asks for it by its name. */
export const features = {
  eventual: { namespaceOptions: { consistency: 'eventual' } },
  strong: { namespaceOptions: { consistency: 'strong' } },
  staleWhileRevalidateMs: { namespaceOptions: { staleWhileRevalidateMs: 3_000 } },
  staleIfErrorMs: { namespaceOptions: { staleIfErrorMs: 20_000 } },
  'a ttl function': {},
  loadTimeoutMs: { namespaceOptions: { loadTimeoutMs: 1_500 } },
  tags: { namespaceOptions: { tags: (_, key) => [`tag of ${key}`] }, writes: ['tag'] },
  clear: { writes: ['clear'] },
  loadMany: {},
  'a loader passed to get': {},
  signal: {},
  reload: {},
  codec: {
    namespaceOptions: {
      codec: {
        encode: (row) => JSON.stringify(row),
        decode: (text) => JSON.parse(text, (name, value) => (name === 'price' ? new Money(value.cents) : value)),
      },
    },
  },
  types: {
    cacheOptions: {
      types: { Money: { class: Money, encode: ({ cents }) => cents, decode: (cents) => new Money(cents) } },
    },
  },
  shapeVersion: {},
  transaction: { writes: ['transaction'] },
  ambientTransactions: { writes: ['ambient'] },
  hitsInTransactions: { namespaceOptions: { hitsInTransactions: true } },
  verifyRate: { cacheOptions: { verifyRate: 1 } },
  save: { writes: ['set'] },
  writeBehind: { writes: ['set'] },
  owners: {},
  'following a log': { writes: ['external'] },
  'following an iterable': { writes: ['external'] },
  'no store': {},
  'an outage of the store': {},
  maxFallbackLoads: { cacheOptions: { maxFallbackLoads: 2 } },
  maxMemoryBytes: { cacheOptions: { maxMemoryBytes: 4_000 } },
} satisfies Record<string, Feature>

export type FeatureName = keyof typeof features
export type Pair = readonly [FeatureName, FeatureName]

const names = Object.keys(features) as FeatureName[]

/** These two are not combinations, because each feature excludes the other by its meaning. */
const EXCLUSIVE = ['eventual + strong', 'no store + an outage of the store']

export const pairs = names
  .flatMap((first, i) => names.slice(i + 1).map((second): Pair => [first, second]))
  .filter((pair) => !EXCLUSIVE.includes(pair.join(' + ')))

/** The pairs that `cache.namespace` rejects. The reference lists them. */
export const REJECTED_PAIRS = [
  'eventual + owners',
  'strong + staleWhileRevalidateMs',
  'strong + staleIfErrorMs',
  'strong + owners',
  'staleWhileRevalidateMs + owners',
  'staleIfErrorMs + owners',
  'save + writeBehind',
  'writeBehind + owners',
]

/** The pairs in which one feature has no effect. They print a warning, and the reference lists them. */
export const WARNED_PAIRS = ['reload + owners', 'hitsInTransactions + owners']
