// A process remembers the tags of recently read entries, so that it can read an entry and its tags in one round trip.
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

it('the remembered tags are dropped when there are 50,000, and the next hit remembers its tags again', async () => {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const singleTagId = -1
  const manyTags = range(500).map(String)
  const tags = (id: number) => (id === singleTagId ? ['single'] : manyTags)
  const rows = openCache({ clock, store }).namespace('rows', { load: (id: number) => id, tags })
  const storeRead = vi.spyOn(store, 'read')
  const countRoundTripsOfHit = async () => {
    storeRead.mockClear()
    await rows.get(singleTagId)
    return storeRead.mock.calls.length
  }

  // Tags are remembered at an entry's first hit, not when it is loaded.
  await rows.getMany([singleTagId, ...range(101)])
  expect(await countRoundTripsOfHit()).toBe(2)
  expect(await countRoundTripsOfHit()).toBe(1)

  // Hits on 101 entries with 500 tags each exceed the limit.
  await rows.getMany(range(101))
  expect(await countRoundTripsOfHit()).toBe(2)
  expect(await countRoundTripsOfHit()).toBe(1)
})
