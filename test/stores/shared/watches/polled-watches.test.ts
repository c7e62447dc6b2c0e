// The wake-ups that MySQL and SQLite find by polling, in virtual time and without a database.
import { expect, it } from 'vitest'
import { PolledWatches, type PolledWatchesOptions } from '../../../../src/stores/shared/watches/polled-watches.js'
import { VirtualClock } from '../../../../src/testing/index.js'

function setUp(more: Partial<PolledWatchesOptions> = {}) {
  const clock = new VirtualClock()
  const polls: string[] = []
  const woken: string[] = []
  const database = { freeFor: '', failures: 0 }
  const watches = new PolledWatches({
    clock,
    intervalMs: 10,
    async poll(watched) {
      polls.push(watched.map(({ claim }) => claim).join(''))
      if (database.failures-- > 0) throw new Error('busy')
      return watched.map(({ claim }) => database.freeFor.includes(claim))
    },
    ...more,
  })
  async function watch(claim: string) {
    for await (const _ of watches.watch('k', claim, new AbortController().signal)) woken.push(claim)
  }
  return { clock, polls, woken, database, watches, watch }
}

it('one poll wakes each watcher for which the key is free, and close ends the polling', async () => {
  const { clock, polls, woken, database, watches, watch } = setUp()
  const watching = [...'abc'].map(watch)
  database.freeFor = 'ac'
  await clock.advance(5)
  watches.close()
  await Promise.all(watching)
  expect([polls, woken, clock.pending]).toEqual([['abc'], ['a', 'c'], 0])
})

it('watchers that do not fit into one poll come first in the next', async () => {
  const { clock, polls, watch } = setUp({ batchMax: 2 })
  for (const claim of 'abcde') void watch(claim)
  await clock.advance(25)
  expect(polls).toEqual(['ab', 'cd', 'ea'])
})

it('while the version stays the same, only new watchers are polled', async () => {
  let version = 1
  const { clock, polls, watch } = setUp({ version: () => version })
  for (const step of [() => watch('a'), () => watch('b'), () => version++]) {
    void step()
    await clock.advance(100)
  }
  expect(polls).toEqual(['a', 'b', 'ab'])
})

it('a failed poll is repeated after a longer pause, although the version is the same', async () => {
  const { clock, woken, database, watch } = setUp({ version: () => 1 })
  Object.assign(database, { freeFor: 'a', failures: 1 })
  void watch('a')
  await clock.advance(90)
  expect(woken).toEqual([])
  await clock.advance(20)
  expect(woken).toEqual(['a'])
})
