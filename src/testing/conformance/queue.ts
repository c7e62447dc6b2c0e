// Conformance cases for a store's queue, which serves waiters first in, first out. A waiter polls by repeating its
// acquire, and a free key is reserved for the first waiter.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { check, checkEqual } from './check.js'
import { checkTokenAbove, grantAndQueue, queuedWithLongPoll } from './steps.js'

export const queue: readonly CaseDefinition[] = [
  {
    id: 'G1-queue-is-first-in-first-out',
    title: 'three waiters are served in the order of their arrival, regardless of which polls first',
    async run(w, [a, b, c, d]) {
      await grantAndQueue(w, a, [b, c, d])
      await w.freed(a)
      await w.refused(d, 'reserved', queuedWithLongPoll(w))
      await w.refused(c, 'reserved', queuedWithLongPoll(w))
      await w.granted(b, queuedWithLongPoll(w))
      await w.refused(d, 'held', queuedWithLongPoll(w))

      await w.freed(b)
      await w.refused(d, 'reserved', queuedWithLongPoll(w))
      await w.granted(c, queuedWithLongPoll(w))

      await w.freed(c)
      await w.granted(d, queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [], 'the queue in the end')
    },
  },
  {
    id: 'G1-queue-is-joined-in-the-refused-step',
    title: 'a refused request joins the end of the queue, but only if it has the field queue',
    async run(w, [a, b, c, d]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithLongPoll(w))
      await w.refused(c, 'held')
      await w.refused(d, 'held', queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(b), w.holder(d)], 'the queue')
    },
  },
  {
    id: 'G1-queue-has-a-claim-once',
    title: 'a claim that polls repeatedly is queued once, and keeps its place',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b, c])
      for (let poll = 0; poll < 3; poll++) await w.refused(b, 'held', queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(b), w.holder(c)], 'the queue')

      await w.freed(a)
      await w.granted(b, queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue after the first was served')
      await w.freed(b)
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-queue-is-not-passed-by',
    title: 'while the key is reserved for the first waiter, all other requests are refused (reserved)',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b])
      await w.freed(a)
      const refusal = await w.refused(c, 'reserved')
      checkEqual(refusal.holder, w.holder(b), 'the waiter for which the key is reserved')
      check(refusal.remainingMs > 0, `the reservation should have time left, but remainingMs is ${refusal.remainingMs}`)
      await w.granted(b)
    },
  },
  {
    id: 'G1-queue-survives-the-holder',
    title: 'when the holder dies, its expiry passes the turn to the head of the queue',
    async run(w, [a, b, c]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      await w.refused(b, 'held', queuedWithLongPoll(w))
      await w.expire(grant)
      await w.refused(c, 'reserved', queuedWithLongPoll(w))
      await w.granted(b, queuedWithLongPoll(w))
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue')
    },
  },
  {
    id: 'G2-handover-yields-to-the-queue',
    title: 'a handover is refused (reserved) if another claim is queued, and the old claim still ends',
    async run(w, [a, b, c]) {
      const first = await grantAndQueue(w, a, [c])
      const refusal = await w.refused(b, 'reserved', { replaces: a, ...queuedWithLongPoll(w) })
      checkEqual(refusal.replaced, true, 'replaced')
      await w.lost(a, ['released'])
      await w.refused(a, 'ended')

      const second = await w.granted(c, queuedWithLongPoll(w))
      checkTokenAbove(second, first.token)
      checkEqual(await w.waiters(), [w.holder(b)], 'the queue')
      await w.freed(c)
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G2-force-passes-the-turn',
    title: 'a forced revocation gives the turn to the head of the queue',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b])
      await w.store.revoke(w.key, { force: true })
      await w.refused(c, 'reserved')
      await w.granted(b, queuedWithLongPoll(w))
    },
  },
  {
    id: 'G3-turn-is-taken-once',
    title: 'the first waiter repeats its request after a lost response, and gets the same token',
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b, c])
      await w.freed(a)
      const first = await w.granted(b, queuedWithLongPoll(w))
      const repeat = await w.granted(b, queuedWithLongPoll(w))
      checkEqual(repeat.token, first.token, 'the token of the repeat')
      checkEqual(await w.waiters(), [w.holder(c)], 'the queue')
      await w.refused(c, 'held', queuedWithLongPoll(w))
    },
  },
  {
    id: 'G1-queue-is-shared',
    title: 'two handles share one queue',
    needs: ['open'],
    async run(w, [a, b, c]) {
      const otherStore = await w.open()
      await w.granted(a)
      await w.refused(b, 'held', queuedWithLongPoll(w), otherStore)
      await w.refused(c, 'held', queuedWithLongPoll(w))

      await w.freed(a)
      await w.refused(c, 'reserved', queuedWithLongPoll(w))
      await w.granted(b, queuedWithLongPoll(w), otherStore)

      await w.freed(b, { on: otherStore })
      await w.refused(b, 'ended', queuedWithLongPoll(w), otherStore)
      await w.granted(c, queuedWithLongPoll(w))
    },
  },
]
