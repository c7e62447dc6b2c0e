// Deliberate faults in stores that support `limit`.
import * as right from '../../../src/protocol/protocol.js'
import { afterAcquire, type State } from './naive-steps.js'
import type { StoreBehaviour } from './naive-store.js'

const withAll = (state: State, change: Partial<right.SharedHolder>): State => ({
  ...state,
  shared: state.shared.map((holder) => ({ ...holder, ...change })),
})
const unshared = (state: State): State => ({ ...state, shared: [] })

export const limitFaults: Record<string, Partial<StoreBehaviour>> = {
  'admits one holder too many': {
    acquire: (state, { limit = 1, ...request }, nowMs, rules) =>
      right.acquire(state, { ...request, limit: limit > 1 ? limit + 1 : 1 }, nowMs, rules),
  },
  'checks only the limit of the request': { read: (state) => withAll(state, { limit: 1_000 }) },
  'overlooks shared holders in a plain acquire': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire(request.limit === undefined ? unshared(state) : state, request, nowMs, rules),
  },
  'gives all shared holders one token': {
    acquire: (state, request, nowMs, rules) =>
      right.acquire(
        state,
        request,
        nowMs,
        state.shared.length > 0 ? { ...rules, nextToken: () => state.token } : rules,
      ),
  },
  'takes a second place for a repeated acquire': {
    acquire: (state, request, nowMs, rules) => {
      const isRepeat = state.shared.some(({ claim }) => claim === request.claim)
      return right.acquire(state, isRepeat ? { ...request, claim: 'copy' } : request, nowMs, rules)
    },
  },
  'keeps one expiry for all shared holders': {
    read: (state) => withAll(state, { expiresMs: Math.max(...state.shared.map(({ expiresMs }) => expiresMs)) }),
  },
  'ends all shared holders at a release': {
    release: (state, claim, nowMs) => {
      const step = right.release(state, claim, nowMs)
      return { ...step, state: unshared(step.state) }
    },
  },
  'revokes only exclusive holders': {
    revoke: (state, force, nowMs, rules) =>
      state.shared.length > 0 ? { state, answer: true } : right.revoke(state, force, nowMs, rules),
  },
  'revokes later shared holders too': {
    acquire: afterAcquire((after) => (after.shared[0]?.revoked ? withAll(after, { revoked: true }) : after)),
  },
  'shows only the oldest shared holder': {
    record: (key, state, nowMs) => right.record(key, { ...state, shared: state.shared.slice(0, 1) }, nowMs),
  },
  'prunes shared keys': { isForgettable: (state, nowMs) => right.isForgettable(unshared(state), nowMs) },
  'admits only the first waiter': {
    read: (state) => ({ ...state, queue: state.queue.map((waiter) => ({ ...waiter, limit: 1 })) }),
  },
  'lets readers overtake a waiting writer': {
    read: (state) => ({ ...state, queue: state.queue.map((waiter) => ({ ...waiter, limit: 1_000 })) }),
  },
  'wakes only the first reader': {
    release: (state, claim, nowMs) => {
      const step = right.release(state, claim, nowMs)
      return { ...step, wake: step.wake?.slice(0, 1) ?? [] }
    },
  },
}
