// Cases for the queue of a semaphore: a key that may have up to `limit` holders. A new request must not take
// a permit that an earlier waiter needs. When there is room for several waiters, the store must wake them all. In this
// file, a "reader" is a request with a high limit, and a "writer" is a request with `limit: 1`.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { checkEqual } from './check.js'
import { passStoreTime, queuedWithLongPoll, queuedWithShortPoll } from './steps.js'
import type { ConformanceWorld } from './world.js'

/** A request that keeps its place in the queue for longer than any case takes. */
const queuedWithLimit = (w: ConformanceWorld, limit: number) => ({ limit, ...queuedWithLongPoll(w) })

async function checkWakesBothReaders(w: ConformanceWorld, change: () => Promise<unknown>): Promise<void> {
  const readers = w.claims().slice(-2)
  for (const claim of readers) await w.refused(claim, 'held', queuedWithLimit(w, 9))
  const watches = readers.map((claim) => w.watch(claim))
  await w.subscribed(...watches)
  for (const watch of watches) watch.wakeUps = 0

  await change()
  await w.until(() => watches.every((watch) => watch.wakeUps > 0), 'a wake-up for each reader')
  for (const claim of readers.reverse()) await w.granted(claim, queuedWithLimit(w, 9))
  checkEqual(await w.waiters(), [], 'the queue')
}

export const limitQueue: readonly CaseDefinition[] = [
  {
    id: 'G8-limit-waiter-keeps-one-place',
    title: 'a waiter keeps one free place for itself, and later requests may take the others',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithLimit(w, 2))
      await w.freed(a)
      await w.refused(d, 'reserved')
      await w.granted(c, { limit: 2 })
      await w.refused(d, 'held', queuedWithLimit(w, 2))
      await w.granted(b, queuedWithLimit(w, 2))
      checkEqual(await w.waiters(), [w.holder(d)], 'the queue')
    },
  },
  {
    id: 'G8-limit-writer-holds-back-readers',
    title: 'readers that come after a waiting writer wait behind it, also in a handover',
    async run(w, [a, writer, c]) {
      await w.granted(a, { limit: 9 })
      await w.refused(writer, 'held', queuedWithLimit(w, 1))
      await w.refused(c, 'held', queuedWithLimit(w, 9))
      await w.refused(c, 'reserved', { ...queuedWithLimit(w, 9), replaces: a })
      await w.granted(writer, queuedWithLimit(w, 1))
      await w.freed(writer)
      await w.granted(c, queuedWithLimit(w, 9))
    },
  },
  {
    id: 'G8-limit-crashed-writer-is-dropped',
    title: 'a waiting writer that has stopped polling holds back no readers, although the key is never free',
    async run(w, [a, writer, c]) {
      await w.granted(a, { limit: 9 })
      await w.refused(writer, 'held', queuedWithShortPoll(w))
      await passStoreTime(w, 2 * w.ttlMs)
      await w.granted(c, { limit: 9 })
    },
  },
  {
    id: 'G8-limit-release-wakes-all-readers',
    title: 'the release of a writer wakes all waiting readers together',
    needs: ['watch'],
    async run(w, [writer]) {
      await w.granted(writer)
      await checkWakesBothReaders(w, () => w.freed(writer))
    },
  },
  {
    id: 'G8-limit-release-wakes-while-held',
    title: 'a release that makes room wakes the waiters, although another claim still holds the key',
    needs: ['watch'],
    async run(w, [a, b]) {
      await w.granted(a, { limit: 9 })
      await w.granted(b, { limit: 2 })
      await checkWakesBothReaders(w, () => w.freed(b))
    },
  },
  {
    id: 'G8-limit-release-wakes-behind-a-crashed-writer',
    title: 'a release wakes the readers behind a writer that has stopped polling',
    needs: ['watch'],
    async run(w, [a, b, writer]) {
      await w.granted(a, { limit: 9 })
      await w.granted(b, { limit: 2 })
      await w.refused(writer, 'held', queuedWithShortPoll(w))
      await checkWakesBothReaders(w, async () => {
        await passStoreTime(w, 2 * w.ttlMs)
        await w.freed(b)
      })
    },
  },
  {
    id: 'G8-limit-leaving-writer-wakes-readers',
    title: 'a writer that leaves the queue wakes the readers behind it',
    needs: ['watch'],
    async run(w, [a, writer]) {
      await w.granted(a, { limit: 9 })
      await w.refused(writer, 'held', queuedWithLimit(w, 1))
      await checkWakesBothReaders(w, () => w.withdraw(writer))
    },
  },
  {
    id: 'G8-limit-handover-wakes-readers',
    title: 'a handover from a writer to a reader wakes the waiting readers',
    needs: ['watch'],
    async run(w, [writer, b]) {
      await w.granted(writer)
      await checkWakesBothReaders(w, () => w.granted(b, { limit: 9, replaces: writer }))
    },
  },
]
