// Cases for `watch`, which sends a waiter a notification (a wake-up) when it may be able to acquire the key.
// The waiters further back in the queue get no wake-up.
//
// `w` (world.ts) sends requests and asserts their results. `a`, `b`, … are claims (ids of acquisitions).
import type { CaseDefinition } from './case.js'
import { checkEqual } from './check.js'
import { grantAndQueue, passStoreTime, queuedWithLongPoll, queuedWithShortPoll } from './steps.js'

export const watching: readonly CaseDefinition[] = [
  {
    id: 'G8-hint-when-released',
    title: 'a watcher gets a wake-up when the key is released',
    aboutFault: false,
    async run(w, [a, b]) {
      await w.granted(a)
      const watching = w.watch(b)
      await w.subscribed(watching)
      const wakeUpsBefore = watching.wakeUps
      await w.freed(a)
      await w.until(() => watching.wakeUps > wakeUpsBefore, 'a wake-up after the release')
    },
  },
  {
    id: 'G8-hint-when-free-already',
    title: 'a new watch of a free key gets a wake-up, since it may have missed the release',
    async run(w, [a, b]) {
      await w.granted(a)
      await w.refused(b, 'held')
      await w.freed(a)
      const watching = w.watch(b)
      await w.until(() => watching.wakeUps > 0, 'a wake-up for a key that is free already')
    },
  },
  {
    id: 'G8-hint-when-withdrawn',
    title: 'a watcher gets a wake-up when the holder is withdrawn or revoked by force',
    async run(w, [a, b, c]) {
      await w.granted(a)
      const watching = w.watch(c)
      await w.subscribed(watching)

      let wakeUpsBefore = watching.wakeUps
      await w.withdraw(a)
      await w.until(() => watching.wakeUps > wakeUpsBefore, 'a wake-up after the withdrawal')

      await w.granted(b)
      await w.passMs(w.ttlMs / 2)
      wakeUpsBefore = watching.wakeUps
      await w.store.revoke(w.key, { force: true })
      await w.until(() => watching.wakeUps > wakeUpsBefore, 'a wake-up after the forced revocation')
    },
  },
  {
    id: 'G8-watch-ends-on-abort',
    title: 'a watch ends when its signal aborts, without an error, also when no wake-up ever comes',
    async run(w, [a, b]) {
      await w.granted(a)
      const watching = w.watch(b)
      await w.passMs(w.ttlMs / 2)
      watching.stop()
      await w.until(() => watching.ended, 'the end of the watch')
      checkEqual(watching.error, undefined, 'the error of the watch')

      const abortedWatch = w.watch(b)
      abortedWatch.stop()
      await w.until(() => abortedWatch.ended, 'the end of a watch that was aborted immediately')
    },
  },
  {
    id: 'G8-hint-when-the-holder-has-died',
    title: 'the head of the queue gets a wake-up when another claim finds the lease expired',
    needs: ['fair'],
    async run(w, [a, b, c]) {
      const grant = await w.granted(a, { ttlMs: w.ttlMs })
      await w.refused(b, 'held', queuedWithLongPoll(w))
      const watching = w.watch(b)
      await w.expire(grant)
      const wakeUpsBefore = watching.wakeUps
      await w.refused(c, 'reserved')
      await w.until(() => watching.wakeUps > wakeUpsBefore, 'a wake-up for the head of the queue')
    },
  },
  {
    id: 'G8-hint-behind-a-dead-head',
    title: 'a new watch gets a wake-up if the first waiter has let its reservation pass',
    needs: ['fair'],
    async run(w, [a, b, c]) {
      await w.granted(a)
      await w.refused(b, 'held', queuedWithShortPoll(w))
      await w.refused(c, 'held', queuedWithLongPoll(w))
      await w.freed(a)
      await passStoreTime(w, w.ttlMs)
      const watching = w.watch(c)
      await w.until(() => watching.wakeUps > 0, 'a wake-up for the next waiter')
    },
  },
  {
    id: 'G8-hint-for-whose-turn-it-is',
    title: 'a release wakes the first waiter and not the second',
    needs: ['fair'],
    async run(w, [a, b, c]) {
      await grantAndQueue(w, a, [b, c])
      const head = w.watch(b)
      const other = w.watch(c)
      await w.subscribed(head, other)

      const wakeUpsBefore = { head: head.wakeUps, other: other.wakeUps }
      await w.freed(a)
      await w.until(() => head.wakeUps > wakeUpsBefore.head, 'a wake-up for the head of the queue')
      await w.passMs(w.ttlMs / 2)
      checkEqual(other.wakeUps, wakeUpsBefore.other, 'the number of wake-ups for the second waiter')

      await w.granted(b, queuedWithLongPoll(w))
      await w.freed(b)
      await w.until(() => other.wakeUps > wakeUpsBefore.other, 'a wake-up for the next')
    },
  },
]
