// Deliberate faults in the queue of waiters, and in the watches that wake them.
import * as protocol from '../../../src/protocol/protocol.js'
import { afterAcquire, isHeld } from './naive-steps.js'
import type { StoreBehaviour } from './naive-store.js'

/** Makes a waiter keep its place in the queue even after it has stopped polling. */
const freshForever = (waiter: protocol.QueuedWaiter): protocol.QueuedWaiter => ({
  ...waiter,
  freshUntilMs: Number.MAX_SAFE_INTEGER,
})

export const queueFaults: Record<string, Partial<StoreBehaviour>> = {
  // The queue. A free key is reserved for the first waiter, the head, until `reservedUntilMs`.
  'has no queue': {
    acquire: (state, { queue: _, ...request }, nowMs, rules) => protocol.acquire(state, request, nowMs, rules),
  },
  'moves a waiter to the end of the queue at every poll': {
    acquire: (state, request, nowMs, rules) => {
      const isHead = state.queue[0]?.claim === request.claim && !isHeld(state, nowMs)
      const queue = state.queue.filter((waiter) => waiter.claim !== request.claim)
      return protocol.acquire(
        isHead || request.queue === undefined ? state : { ...state, queue },
        request,
        nowMs,
        rules,
      )
    },
  },
  'queues every refused request': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(state, { queue: { pollMs: 1e6 }, ...request }, nowMs, rules),
  },
  'serves the last waiter first': {
    acquire: afterAcquire((after, before) =>
      after.queue.length > before.queue.length
        ? { ...after, queue: [...after.queue.slice(-1), ...after.queue.slice(0, -1)] }
        : after,
    ),
  },
  'does not reserve a free key for the head of the queue': {
    acquire: (state, request, nowMs, rules) => {
      if (isHeld(state, nowMs)) return protocol.acquire(state, request, nowMs, rules)
      const transition = protocol.acquire({ ...state, queue: [] }, request, nowMs, rules)
      return {
        ...transition,
        state: { ...transition.state, queue: state.queue.filter(({ claim }) => claim !== request.claim) },
      }
    },
  },
  'reserves the key for the head after a release, but not after an expiry': {
    acquire: (state, request, nowMs, rules) => {
      const isExpired = state.claim !== '' && !isHeld(state, nowMs)
      return protocol.acquire(isExpired ? { ...state, queue: [] } : state, request, nowMs, rules)
    },
  },
  'waits forever for a head that has crashed': {
    read: (state) => (state.reservedUntilMs === 0 ? state : { ...state, reservedUntilMs: Number.MAX_SAFE_INTEGER }),
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire({ ...state, queue: state.queue.map(freshForever) }, request, nowMs, rules),
  },
  'drops a waiter after one poll interval': {
    read: (state, nowMs) => ({
      ...state,
      queue: state.queue.filter((waiter) => waiter.freshUntilMs - waiter.pollMs > nowMs),
    }),
  },
  'passes a used reservation on to the next waiter': {
    acquire: afterAcquire((after, before) => ({
      ...after,
      reservedUntilMs: after.reservedUntilMs || before.reservedUntilMs,
    })),
  },
  'forgets the queue of a free key when it prunes': {
    isForgettable: (state, nowMs) => protocol.isForgettable({ ...state, queue: [] }, nowMs),
  },
  'extends the reservation of the head at every acquire': {
    acquire: afterAcquire((after, _, __, nowMs) => {
      const head = after.queue[0]
      const isReserved = head !== undefined && after.reservedUntilMs > nowMs
      return isReserved ? { ...after, reservedUntilMs: nowMs + head.pollMs } : after
    }),
  },
  'waits for each crashed waiter in turn': {
    read: (state) => ({ ...state, queue: state.queue.map(freshForever) }),
  },
  'drops a waiter although it keeps polling': {
    acquire: afterAcquire((after, before) => ({
      ...after,
      queue: after.queue.map((waiter) => before.queue.find(({ claim }) => claim === waiter.claim) ?? waiter),
    })),
  },
  'leaves withdrawn waiters in the queue': {
    withdraw: (state, claim, nowMs, rules) => {
      const { state: after, answer } = protocol.withdraw({ ...state, queue: [] }, claim, nowMs, rules)
      return { state: { ...after, queue: state.queue, reservedUntilMs: state.reservedUntilMs }, answer }
    },
  },
  'empties the queue when a withdrawal or a forced revocation frees the key': {
    withdraw: (state, claim, nowMs, rules) =>
      protocol.withdraw(state.claim === claim ? { ...state, queue: [] } : state, claim, nowMs, rules),
    revoke: (state, force, nowMs, rules) =>
      protocol.revoke(force ? { ...state, queue: [] } : state, force, nowMs, rules),
  },
  'leaves a waiter in the queue after its grant': {
    acquire: afterAcquire((after, before) =>
      after.changes > before.changes ? { ...after, queue: before.queue } : after,
    ),
  },
  'shows no waiters': {
    record: (key, state, nowMs) => protocol.record(key, { ...state, queue: [] }, nowMs),
  },

  // Watches
  'does not wake a new watch of a free key': { wakesAtStart: false },
  'wakes only after releases': {
    wakes: (wake, claim, operation) => operation === 'release' && (wake === '' || wake === claim),
  },
  'wakes all waiters': { wakes: () => true, mayBeFree: () => true },
  'never ends a watch': { watchEnds: 'never' },
  'keeps a watch running after close': { watchEnds: 'at abort' },
}
