// Cases for queued waiters that have crashed or given up. Such a waiter may delay those behind it only for a
// bounded time: a free key is reserved for the first waiter for one poll interval, and a waiter that has not polled for
// two intervals is dropped. A waiter that keeps polling must keep its place in the queue.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'
import { grantAndQueue, passStoreTime, queuedWithLongPoll, queuedWithShortPoll } from './steps.js'

export const staleWaiters: readonly CaseDefinition[] = [
  {
    id: 'G1-dead-head-costs-one-reservation',
    title: 'the first waiter loses its place if it lets its reservation pass, and the next waiter keeps its place',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithShortPoll(w))
      await w.refused(c, 'held', queuedWithLongPoll(w))

      await w.freed(a)
      const refusal = await w.refused(c, 'reserved', queuedWithLongPoll(w))
      check(
        refusal.remainingMs <= w.ttlMs,
        `the reservation should expire within one poll, but remainingMs is ${refusal.remainingMs}`,
      )

      await w.passMs(w.ttlMs / 2)
      // The free key is reserved for `b`, the first waiter. A request from `c` must not extend that reservation.
      await w.acquire(c, queuedWithLongPoll(w))
      await passStoreTime(w, w.ttlMs / 2)
      // If its last request was delayed beyond the reservation, `c` holds the key already.
      await w.refused(d, ['reserved', 'held'])
      await w.granted(c, queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [], 'the queue')
    },
  },
  {
    id: 'G1-ghosts-cost-two-polls-together',
    title: 'ten waiters that died together delay a live one by two polls, not by ten reservations',
    async run(w, [a, b]) {
      await w.granted(a)
      for (let crashed = 0; crashed < 10; crashed++)
        await w.refused(`crashed ${crashed}`, 'held', queuedWithShortPoll(w))
      await w.refused(b, 'held', queuedWithLongPoll(w))

      await w.freed(a)
      await w.refused(b, 'reserved', queuedWithLongPoll(w))
      await passStoreTime(w, w.ttlMs)
      await w.acquire(b, queuedWithLongPoll(w))
      await passStoreTime(w, w.ttlMs)
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-ghosts-fall-out-while-it-is-held',
    title: 'waiters that stopped polling while the key was held cause no delay after its release',
    async run(w, [a, b]) {
      await w.granted(a)
      for (let crashed = 0; crashed < 10; crashed++)
        await w.refused(`crashed ${crashed}`, 'held', queuedWithShortPoll(w))
      await w.refused(b, 'held', queuedWithLongPoll(w))

      await passStoreTime(w, w.ttlMs)
      await passStoreTime(w, w.ttlMs)
      checkEqual(await w.waiters(), [w.holder(b)], 'the queue')
      await w.freed(a)
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-asking-keeps-the-place',
    title: 'a waiter that keeps polling within pollMs keeps its place',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.refused(b, 'held', { queue: { pollMs: 2 * w.ttlMs } })
      await w.refused(c, 'held', queuedWithLongPoll(w))

      for (let poll = 0; poll < 5; poll++) {
        await passStoreTime(w, w.ttlMs)
        await w.refused(b, 'held', { queue: { pollMs: 2 * w.ttlMs } })
      }

      await w.freed(a)
      await w.refused(c, 'reserved', queuedWithLongPoll(w))
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-late-waiter-keeps-the-place',
    title: 'a waiter that polls later than pollMs, but within twice that time, keeps its place',
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithShortPoll(w))
      await w.refused(c, 'held', queuedWithLongPoll(w))
      await w.passMs(1.1 * w.ttlMs)
      checkEqual(await w.waiters(), [w.holder(b), w.holder(c)], 'the queue before it asks again')
      await w.refused(b, 'held', queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(b), w.holder(c)], 'the queue')
    },
  },
  {
    id: 'G1-turn-that-was-taken-is-over',
    title: 'each waiter gets a reservation of its own, whatever the previous waiter left unused',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithShortPoll(w))
      await w.refused(c, 'held', queuedWithLongPoll(w))

      await w.freed(a)
      await w.granted(b, queuedWithShortPoll(w))
      await passStoreTime(w, w.ttlMs)
      await w.freed(b)
      await w.refused(d, 'reserved')
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-queue-survives-pruning',
    title: 'pruning keeps a free key that has waiters',
    needs: ['prune'],
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b])
      await w.freed(a)
      await w.prune()
      await w.refused(c, 'reserved')
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G6-withdrawal-leaves-the-queue',
    title: 'a waiter that was withdrawn has left the queue, and costs the next no time',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b, c])
      await w.withdraw(b)
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue')
      await w.refused(b, 'ended', queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue after the withdrawn one asked again')
      await w.freed(a)
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G6-withdrawn-head-passes-its-turn',
    title: 'withdrawing the first waiter passes its reservation to the next immediately',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithShortPoll(w))
      await w.refused(c, 'held', queuedWithLongPoll(w))

      await w.freed(a)
      await w.withdraw(b)
      const refusal = await w.refused(d, 'reserved')
      checkEqual(refusal.holder, w.holder(c), 'the waiter for which the key is reserved')
      check(
        refusal.remainingMs > w.ttlMs,
        `the next waiter should get a full reservation, but remainingMs is ${refusal.remainingMs}`,
      )
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G6-withdrawn-holder-passes-the-turn',
    title: 'withdrawing the holder gives the turn to the head of the queue',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b])
      await w.withdraw(a)
      await w.refused(c, 'reserved')
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
]
