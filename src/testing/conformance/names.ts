// Cases for key names. Two different keys never share a lease, and a key is returned exactly as it was sent.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { checkEqual } from './check.js'
import { queuedWithLongPoll } from './steps.js'
import type { ConformanceWorld } from './world.js'

/** Names that a store might truncate, case-fold, split or treat as a pattern. */
// biome-ignore format: as a table
const TRICKY_NAMES = [
  ' ', '  ', 'a b', ' a', 'a ', 'a', 'A', 'user:42', 'user:4', 'user', 'a.b.*.>', '*', '?', '%', '_', 'a%', 'a_', '[a]', '^a',
  '\\', '\\\\', '{', '}', '}{a', '{}a', '{a}b{c}', '{a}b', '{a}c', "'", "''", '"', '--', ';', '$1', ':a', '@a', '#', '/', '//',
  'a/', '/a', '../a', '.', '..', 'a\nb', 'a\r\nb', '\t', 'null', 'undefined', '0', '00', '1e3', '1000', 'x'.repeat(64),
  'x'.repeat(65), 'x'.repeat(256), 'ä'.repeat(33), 'ä', 'a\u0308', 'Ä', 'ß', 'ss', 'ı', 'i', 'I', '\u{1F600}', '\u{1F601}',
  '\u{1F468}\u200D\u{1F469}', '\u200B', '\uFEFF', '\uFFFD', '\uE000',
]

const distinctKeysCase = (
  id: string,
  title: string,
  pairs: (w: ConformanceWorld) => readonly (readonly [string, string])[],
): CaseDefinition => ({
  id: `G11-${id}`,
  title,
  async run(w, [a, b]) {
    for (const [firstName, secondName] of pairs(w)) {
      const first = await w.granted(a, { key: `${w.key}${firstName}` })
      const second = await w.granted(b, { key: `${w.key}${secondName}` })
      await w.lost(a, [], { key: `${w.key}${secondName}` })
      await w.untouched(a, first, { key: `${w.key}${firstName}` })
      await w.untouched(b, second, { key: `${w.key}${secondName}` })
    }
  },
})

export const names: readonly CaseDefinition[] = [
  {
    id: 'G11-names-work-as-they-are',
    title: 'every well-formed name is granted, renewed, shown, listed and released unchanged, alongside all others',
    async run(w) {
      const keys = TRICKY_NAMES.map((name) => `${w.key}${name}`)
      const claimForKey = (key: string) => `claim of ${keys.indexOf(key)}`
      await w.forAll(keys, (key) => w.granted(claimForKey(key), { key }))

      await w.forAll(keys, async (key) => {
        const record = await w.inspect({ key })
        checkEqual(
          [record?.key, record?.claim],
          [key, claimForKey(key)],
          `key and claim of the record of ${JSON.stringify(key)}`,
        )
      })
      checkEqual((await w.listed()).sort(), [...keys].sort(), 'the keys that list returns')

      const outcomes = await w.store.renew(keys.map((key) => ({ key, claim: claimForKey(key), ttlMs: w.longMs })))
      checkEqual(
        keys.filter((_, i) => outcomes[i]?.is !== 'renewed'),
        [],
        'the keys that were not renewed',
      )

      await w.forAll(keys, (key) => w.freed(claimForKey(key), { key }))
    },
  },
  distinctKeysCase('case-counts', 'names that differ in case are distinct', () => [
    ['Report', 'report'],
    ['ÄRGER', 'ärger'],
  ]),
  distinctKeysCase('normal-forms-count', 'names that differ only in Unicode normalization are distinct', () => [
    ['caf\u00e9', 'cafe\u0301'],
    ['\u212B', '\u00C5'],
    ['\uFB01', 'fi'],
  ]),
  distinctKeysCase('spaces-count', 'names that differ by a space or a line break at the end are distinct', () => [
    ['report', 'report '],
    ['line', 'line\n'],
    ['tab', 'tab\t'],
  ]),
  distinctKeysCase('accents-count', 'names that a collation treats as equal are distinct', () => [
    ['resume', 'résumé'],
    ['strasse', 'straße'],
    ['joined', 'jo\u200Bined'],
  ]),
  distinctKeysCase(
    'length-counts',
    'names of the maximum length that differ in the last character are distinct',
    (w) => {
      const longest = 'x'.repeat(w.store.capabilities.keyBytesMax - w.key.length - 1)
      const longestMultibyte = 'ä'.repeat(Math.floor(longest.length / 2))
      return [
        [`${longest}1`, `${longest}2`],
        [`${longestMultibyte}1`, `${longestMultibyte}2`],
        ['y'.repeat(64), `${'y'.repeat(64)}z`],
      ]
    },
  ),
  distinctKeysCase('beginnings-are-names', 'a name is distinct from its prefix', () => [
    ['node-1', 'node-10'],
    ['order', 'order:1'],
  ]),
  distinctKeysCase('braces-are-letters', 'names that share a part in braces are distinct', () => [
    ['{tenant}a', '{tenant}b'],
    ['{tenant}', 'tenant'],
  ]),
  {
    id: 'G11-own-bookkeeping-is-no-key',
    title: 'the internal names of a store do not collide with the keys of users',
    async run(w, [a, b, c]) {
      // Make the store record a holder, a waiter and a cancelled claim. Then use the names that it might give them.
      await w.granted(a)
      await w.refused(b, ['held'], w.store.capabilities.fair ? queuedWithLongPoll(w) : {})
      await w.withdraw(c)

      const internalSuffixes = [
        'queue',
        'waiters',
        'ended',
        'withdrawn',
        'token',
        'tokens',
        'fence',
        'counter',
        'meta',
        'lock',
        'lease',
        'holder',
      ]
      const keys = internalSuffixes.flatMap((suffix) =>
        [':', '/', '.', '-', '_', '#', ''].map((separator) => w.key + separator + suffix),
      )
      await w.forAll(keys, async (key) => {
        const grant = await w.granted(c, { key })
        await w.untouched(c, grant, { key })
      })
    },
  },
]
