// Write-behind applies overlapping writes of a key in the order of their calls, however long each commit takes.
import { describe, expect, it } from 'vitest'
import type { CacheKey, NamespaceOptions } from '../../../src/cache/index.js'
import type { JournalBackend, StoredJournalEntry } from '../../../src/cache/write/journal.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

type Options = NamespaceOptions<CacheKey, string | undefined>
/** Returns the duration of a transaction. The first one has the index 0. */
type CommitMs = (transactionIndex: number) => number

/**
 * Opens a namespace with a fake journal, which holds a single key and never saves. `commits` lists each appended value
 * and each 'delete', in commit order.
 */
function openCarts(options: Options, commitMs: CommitMs = () => 5) {
  const clock = new VirtualClock()
  const commits: string[] = []
  let newest: StoredJournalEntry[] = []
  let transactionCount = 0
  const commit = () => sleep(clock, commitMs(transactionCount++))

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

/** All 32 sequences of five calls, such as ['set 0', 'delete', 'set 2', 'set 3', 'delete']. */
const SEQUENCES = range(2 ** 5).map((bits) =>
  range(5).map((position) => ((bits >> position) & 1 ? `set ${position}` : 'delete')),
)

describe.each(['read-after-write', 'eventual', 'strong'] as const)('with %s consistency', (consistency) => {
  it.each<[string, number, CommitMs]>([
    ['begin together', 0, () => 5],
    ['begin together, and later commits are faster', 0, (index) => 2 ** (5 - index)],
    ['begin during earlier commits', 3, (index) => (index % 2 === 0 ? 7 : 1)],
  ])('calls of set and delete on one key commit in call order if they %s', async (_, gapMs, commitMs) => {
    for (const calls of SEQUENCES) {
      const { clock, carts, commits } = openCarts({ consistency }, commitMs)

      const writes: Promise<void>[] = []
      for (const call of calls) {
        writes.push(call === 'delete' ? carts.delete('a') : carts.set('a', call))
        if (gapMs > 0) await clock.advance(gapMs)
      }
      await clock.advanceUntil(Promise.all(writes))

      expect(commits).toEqual(calls)
      expect((await clock.advanceUntil(carts.get('a'))) ?? 'delete').toBe(calls.at(-1))
    }
  })
})

it('a strong transaction that sets a key twice between two deletes does not deadlock with them', async () => {
  const { clock, cache, carts, commits } = openCarts({ consistency: 'strong' })
  const setTwice = () => carts.set('a', 'set 1').then(() => carts.set('a', 'set 2'))

  // The transaction lets the second delete go first. Otherwise that delete would wait for the transaction's lock while
  // the second set waits for the delete, and the calls could not finish within these 100 ms.
  await clock.advanceUntil(Promise.all([carts.delete('a'), cache.transaction(setTwice), carts.delete('a')]), 100)

  expect(commits).toEqual(['delete', 'delete', 'set 1', 'set 2'])
})

it('write-behind ignores the symbol properties of a key, which its journal cannot store', async () => {
  const { clock, carts } = openCarts({})
  const keyWithSymbol = { id: 1, [Symbol('trace')]: true }

  await clock.advanceUntil(carts.set(keyWithSymbol, 'set 1'))

  for (const key of [keyWithSymbol, keyWithSymbol, { id: 1 }])
    expect(await clock.advanceUntil(carts.get(key))).toBe('set 1')
  expect(carts.stats.loads).toBe(1)
})
