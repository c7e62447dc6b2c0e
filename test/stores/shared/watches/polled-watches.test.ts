// @module-tag unit
// MySQL and SQLite send no notifications, so `PolledWatches` polls the keys of all waiters to wake them. These tests
// run in virtual time, with a fake database.
import { expect, it } from 'vitest'
import { PolledWatches, type PolledWatchesOptions } from '../../../../src/stores/shared/watches/polled-watches.js'
import { VirtualClock } from '../../../../src/testing/index.js'

/** Polls every 10 ms, starting immediately. Each claim is one letter, so "ab" stands for the claims `a` and `b`. */
function setUp(options: Partial<PolledWatchesOptions> = {}) {
  const clock = new VirtualClock()
  const claimsPerPoll: string[] = []
  const wokenClaims: string[] = []
  const database = { freeForClaims: '', failuresLeft: 0 }
  const watches = new PolledWatches({
    clock,
    intervalMs: 10,
    async poll(watched) {
      claimsPerPoll.push(watched.map(({ claim }) => claim).join(''))
      if (database.failuresLeft-- > 0) throw new Error('busy')
      return watched.map(({ claim }) => database.freeForClaims.includes(claim))
    },
    ...options,
  })

  async function watch(claim: string) {
    for await (const _ of watches.watch('k', claim, new AbortController().signal)) wokenClaims.push(claim)
  }
  return { clock, claimsPerPoll, wokenClaims, database, watches, watch }
}

it('one poll wakes each watcher for which the key is free, and close() stops the polling', async () => {
  const { clock, claimsPerPoll, wokenClaims, database, watches, watch } = setUp()
  const watching = [...'abc'].map(watch)
  database.freeForClaims = 'ac'

  await clock.advance(5)
  watches.close()
  await Promise.all(watching)

  expect(claimsPerPoll).toEqual(['abc'])
  expect(wokenClaims).toEqual(['a', 'c'])
  expect(clock.pending).toBe(0)
})

it('watchers that do not fit into one poll come first in the next', async () => {
  const { clock, claimsPerPoll, watch } = setUp({ batchMax: 2 })

  for (const claim of 'abcde') void watch(claim)
  await clock.advance(25)

  expect(claimsPerPoll).toEqual(['ab', 'cd', 'ea'])
})

it("only new watchers are polled until the database's version changes", async () => {
  let version = 1
  const { clock, claimsPerPoll, watch } = setUp({ version: () => version })

  void watch('a')
  await clock.advance(100)
  void watch('b')
  await clock.advance(100)
  version++
  await clock.advance(100)

  expect(claimsPerPoll).toEqual(['a', 'b', 'ab'])
})

it("a failed poll is retried after ten intervals, although the database's version is unchanged", async () => {
  const { clock, wokenClaims, database, watch } = setUp({ version: () => 1 })
  Object.assign(database, { freeForClaims: 'a', failuresLeft: 1 })

  void watch('a')
  await clock.advance(90)
  expect(wokenClaims).toEqual([])

  await clock.advance(20)
  expect(wokenClaims).toEqual(['a'])
})
