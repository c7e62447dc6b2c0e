// Write-behind applies overlapping writes of a key in the order of their calls, however long each commit takes.
import { describe, expect, it } from 'vitest'
import type { CacheKey, NamespaceOptions } from '../../../src/cache/index.js'
import type { JournalBackend, StoredJournalEntry } from '../../../src/cache/write/journal.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

type Options = NamespaceOptions<CacheKey, string | undefined>

/** A namespace with one key, whose journal never saves. `commits` lists each appended value, and each 'delete'. */
function openCarts(options: Options, commitMs: (number: number) => number = () => 5) {
  const clock = new VirtualClock()
  const commits: string[] = []
  let newest: StoredJournalEntry[] = []
  let transactions = 0
  const commit = () => sleep(clock, commitMs(transactions++))
  const writeBehind: JournalBackend<CacheKey, string | undefined> = {
    kind: 'journal',
    everyMs: 3_600_000,
    maxEntries: 500,
    saveTimeoutMs: 10_000,
    save: () => {},
    delete: () => {},
    async append(_, entries) {
      await commit()
      for (const entry of entries) {
        commits.push(String(/set \d/.exec(entry.text)))
        newest = [{ ...entry, id: String(commits.length) }]
      }
    },
    async drop() {
      await commit()
      commits.push('delete')
      newest = []
    },
    newest: async () => newest,
    remaining: async () => [],
    backlog: async () => ({ ageMs: undefined, foreign: undefined, isBlocked: false, other: undefined }),
    take: async () => false,
    isLockConflict: () => false,
  }
  const cache = openCache({ clock })
  return { clock, cache, commits, carts: cache.namespace('carts', { load: () => undefined, writeBehind, ...options }) }
}

const SEQUENCES = range(2 ** 5).map((bits) =>
  range(5).map((place) => ((bits >> place) & 1 ? `set ${place}` : 'delete')),
)

describe.each(['read-after-write', 'eventual', 'strong'] as const)('with the consistency %s', (consistency) => {
  it.each<[string, number, (number: number) => number]>([
    ['begin together', 0, () => 5],
    ['begin together, and later commits are faster', 0, (number) => 2 ** (5 - number)],
    ['begin during earlier commits', 3, (number) => (number % 2 === 0 ? 7 : 1)],
  ])('every sequence of five calls of set and delete keeps its order if they %s', async (_, apartMs, commitMs) => {
    for (const calls of SEQUENCES) {
      const { clock, carts, commits } = openCarts({ consistency }, commitMs)
      const writes: Promise<void>[] = []
      for (const call of calls) {
        writes.push(call === 'delete' ? carts.delete('a') : carts.set('a', call))
        if (apartMs > 0) await clock.advance(apartMs)
      }
      await clock.advanceUntil(Promise.all(writes))
      expect(commits).toEqual(calls)
      expect((await clock.advanceUntil(carts.get('a'))) ?? 'delete').toBe(calls.at(-1))
    }
  })
})

it('a strong transaction that sets a key twice between two deletes does not wait for writeTimeoutMs', async () => {
  const { clock, cache, carts, commits } = openCarts({ consistency: 'strong' })
  const setTwice = () => carts.set('a', 'set 1').then(() => carts.set('a', 'set 2'))
  await clock.advanceUntil(Promise.all([carts.delete('a'), cache.transaction(setTwice), carts.delete('a')]), 100)
  expect(commits).toEqual(['delete', 'delete', 'set 1', 'set 2'])
})

it('write-behind ignores the symbols of a key, which its journal cannot store', async () => {
  const { clock, carts } = openCarts({})
  const marked = { id: 1, [Symbol('trace')]: true }
  await clock.advanceUntil(carts.set(marked, 'set 1'))
  for (const key of [marked, marked, { id: 1 }]) expect(await clock.advanceUntil(carts.get(key))).toBe('set 1')
  expect(carts.stats.loads).toBe(1)
})
