// Deliberate faults in stores that support `limit`.
import * as protocol from '../../../src/protocol/protocol.js'
import { afterAcquire, type State } from './naive-steps.js'
import type { StoreBehaviour } from './naive-store.js'

const updateSharedHolders = (state: State, change: Partial<protocol.SharedHolder>): State => ({
  ...state,
  shared: state.shared.map((holder) => ({ ...holder, ...change })),
})
const withoutSharedHolders = (state: State): State => ({ ...state, shared: [] })

export const limitFaults: Record<string, Partial<StoreBehaviour>> = {
  'admits one holder too many': {
    acquire: (state, { limit = 1, ...request }, nowMs, rules) =>
      protocol.acquire(state, { ...request, limit: limit > 1 ? limit + 1 : 1 }, nowMs, rules),
  },
  'checks only the limit of the request': { read: (state) => updateSharedHolders(state, { limit: 1_000 }) },
  'overlooks shared holders in a plain acquire': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(request.limit === undefined ? withoutSharedHolders(state) : state, request, nowMs, rules),
  },
  'gives all shared holders one token': {
    acquire: (state, request, nowMs, rules) =>
      protocol.acquire(
        state,
        request,
        nowMs,
        state.shared.length > 0 ? { ...rules, nextToken: () => state.token } : rules,
      ),
  },
  'gives a repeated acquire a second permit': {
    acquire: (state, request, nowMs, rules) => {
      const isRepeat = state.shared.some(({ claim }) => claim === request.claim)
      return protocol.acquire(state, isRepeat ? { ...request, claim: 'copy' } : request, nowMs, rules)
    },
  },
  'keeps one expiry for all shared holders': {
    read: (state) =>
      updateSharedHolders(state, { expiresMs: Math.max(...state.shared.map(({ expiresMs }) => expiresMs)) }),
  },
  'removes all shared holders when one releases': {
    release: (state, claim, nowMs) => {
      const transition = protocol.release(state, claim, nowMs)
      return { ...transition, state: withoutSharedHolders(transition.state) }
    },
  },
  'revokes only exclusive holders': {
    revoke: (state, force, nowMs, rules) =>
      state.shared.length > 0 ? { state, answer: true } : protocol.revoke(state, force, nowMs, rules),
  },
  'revokes later shared holders too': {
    acquire: afterAcquire((after) =>
      after.shared[0]?.revoked ? updateSharedHolders(after, { revoked: true }) : after,
    ),
  },
  'shows only the oldest shared holder': {
    record: (key, state, nowMs) => protocol.record(key, { ...state, shared: state.shared.slice(0, 1) }, nowMs),
  },
  'prunes keys that have shared holders': {
    isForgettable: (state, nowMs) => protocol.isForgettable(withoutSharedHolders(state), nowMs),
  },
  'admits only the first waiter': {
    read: (state) => ({ ...state, queue: state.queue.map((waiter) => ({ ...waiter, limit: 1 })) }),
  },
  'lets readers overtake a waiting writer': {
    read: (state) => ({ ...state, queue: state.queue.map((waiter) => ({ ...waiter, limit: 1_000 })) }),
  },
  'wakes only the first reader': {
    release: (state, claim, nowMs) => {
      const transition = protocol.release(state, claim, nowMs)
      return { ...transition, wake: transition.wake?.slice(0, 1) ?? [] }
    },
  },
}
