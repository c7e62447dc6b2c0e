// The cache's options and features. pairs.test.ts simulates every combination of two.
import type { CacheOptions, NamespaceOptions } from '../../../src/cache/index.js'

/** The class of a row's price. The cache can restore its instances only with `types` or `codec`. */
export class Money {
  constructor(readonly cents: number) {}
}

export interface Row {
  readonly key: number
  readonly version: number
  /** The release of the application that created this object. */
  readonly release: number
  readonly price: Money | number
}

export type WriteKind = 'invalidate' | 'update' | 'transaction' | 'ambient' | 'set' | 'tag' | 'clear' | 'external'

export interface Feature {
  readonly cacheOptions?: CacheOptions
  readonly namespaceOptions?: NamespaceOptions<number, Row>
  /** The kinds of write that the feature adds to a run. */
  readonly writes?: readonly WriteKind[]
}

/** A feature without options here depends on the state of a run, so deployment.ts or pairs.ts enables it by name. */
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

const featureNames = Object.keys(features) as FeatureName[]

/** These pairs are not simulated, because their two features contradict each other. */
const CONTRADICTORY_PAIRS = ['eventual + strong', 'no store + an outage of the store']

export const pairs = featureNames
  .flatMap((first, i) => featureNames.slice(i + 1).map((second): Pair => [first, second]))
  .filter((pair) => !CONTRADICTORY_PAIRS.includes(pair.join(' + ')))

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
