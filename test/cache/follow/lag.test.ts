// The lag that a cache reports to the metrics after a feed of changes has stopped. An in-memory cache gets no more
// invalidations from a failed feed, so that lag must keep rising, and trigger an alert.
import { PassThrough } from 'node:stream'
import { expect, it, onTestFinished } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { CacheContext } from '../../../src/cache/context.js'
import { follow } from '../../../src/cache/follow/follow.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { VirtualClock } from '../../../src/testing/index.js'

const MINUTE_MS = 60_000

function setUp({ isShared = false } = {}) {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const context = new CacheContext({ clock, ...(isShared && { store }) })
  onTestFinished(() => context.close())

  async function startFeed(...tables: string[]) {
    const feed = new PassThrough({ objectMode: true })
    const follower = await follow(context, feed, Object.fromEntries(tables.map((table) => [table, () => {}])))
    async function fail(): Promise<void> {
      feed.destroy(new Error('disconnected'))
      await expect(follower.done).rejects.toThrow('disconnected')
    }
    return { feed, follower, fail }
  }

  /** Advances the clock, and returns the lag of each reported feed, in minutes. */
  async function lagsAfterMinutes(minutes: number): Promise<number[]> {
    await clock.advance(minutes * MINUTE_MS)
    return [...context.readings()].flatMap((reading) => (reading.is === 'follow-lag' ? reading.ms / MINUTE_MS : []))
  }
  return { context, startFeed, lagsAfterMinutes }
}

it.each(['follower', 'cache'])('the lag of a failed feed keeps rising until its %s is closed', async (target) => {
  const { context, startFeed, lagsAfterMinutes } = setUp()
  const { follower, fail } = await startFeed('users')

  await fail()
  expect(await lagsAfterMinutes(0.5)).toEqual([0.5])
  expect(await lagsAfterMinutes(19.5)).toEqual([20])

  await (target === 'cache' ? context : follower).close()
  expect(await lagsAfterMinutes(0)).toEqual([])
})

it('the lag of a failed feed is reported until all its tables are followed again', async () => {
  const { startFeed, lagsAfterMinutes } = setUp()
  const failed = await startFeed('users', 'orders')
  await failed.fail()

  await startFeed('users', 'prices')
  expect(await lagsAfterMinutes(2)).toEqual([0, 2]) // the new feed, and the failed one for `orders`

  await startFeed('orders')
  expect(await lagsAfterMinutes(0)).toEqual([0, 0])
})

it('a feed that fails after its replacement has started leaves no lag', async () => {
  const { startFeed, lagsAfterMinutes } = setUp()
  const replaced = await startFeed('users')
  await startFeed('users')

  await replaced.fail()

  expect(await lagsAfterMinutes(2)).toEqual([0])
})

it('closing a replaced follower does not hide the failure of its replacement', async () => {
  const { startFeed, lagsAfterMinutes } = setUp()
  const replaced = await startFeed('users')
  const replacement = await startFeed('users')
  await replacement.fail()

  await replaced.follower.close()

  expect(await lagsAfterMinutes(2)).toEqual([2])
})

it('a feed that ends without an error leaves no lag', async () => {
  const { startFeed, lagsAfterMinutes } = setUp()
  const { feed, follower } = await startFeed('users')

  feed.end()
  await follower.done

  expect(await lagsAfterMinutes(2)).toEqual([])
})

it('a shared cache stops reporting a failed feed, because another process may have taken over', async () => {
  const { startFeed, lagsAfterMinutes } = setUp({ isShared: true })
  const { fail } = await startFeed('users')

  await fail()

  expect(await lagsAfterMinutes(2)).toEqual([])
})
