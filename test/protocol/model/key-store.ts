// The state of one key in the models. The store's clock stays at NOW and a tick moves all stored times back, so that
// states which differ only in absolute time are equal.
import * as protocol from '../../../src/protocol/protocol.js'

export type KeyState = protocol.KeyState

/** The store's time, which never changes. A time at or before it has passed. */
export const NOW = 1_000
/** Longer than any request can be in flight in a model, so withdrawn claims are remembered while they matter. */
const RETENTION = 500

export const rules: protocol.StoreRules = { nextToken: protocol.counterToken, endedRetentionMs: RETENTION }

export const EMPTY_KEY_STATE: KeyState = protocol.emptyKeyState()

/** One tick passes. */
export function tick(state: KeyState): KeyState {
  return normalizeKeyState({
    ...state,
    expiresMs: state.expiresMs - 1,
    reservedUntilMs: state.reservedUntilMs - 1,
    queue:
      state.queue.length === 0
        ? state.queue
        : state.queue.map((waiter) => ({ ...waiter, freshUntilMs: waiter.freshUntilMs - 1 })),
  })
}

/** Clears the fields that no decision depends on: past times, counts and labels. */
export function normalizeKeyState(state: KeyState): KeyState {
  const clampToNow = (instant: number) => Math.max(instant, NOW)
  return {
    ...state,
    holder: '',
    ttlMs: 0,
    grantedMs: 0,
    changes: 0,
    expiresMs: state.claim === '' ? 0 : clampToNow(state.expiresMs),
    revoked: state.revoked && state.expiresMs > NOW,
    ended:
      state.ended.length === 0
        ? state.ended
        : state.ended
            .map(({ claim }) => ({ claim, untilMs: NOW + RETENTION, revoked: false }))
            .sort((a, b) => (a.claim < b.claim ? -1 : 1)),
    queue:
      state.queue.length === 0
        ? state.queue
        : state.queue.map((waiter) => ({ ...waiter, sinceMs: 0, freshUntilMs: clampToNow(waiter.freshUntilMs) })),
    // 0 means no reservation. An expired reservation stays at NOW until the store moves on to the next waiter.
    reservedUntilMs: state.reservedUntilMs <= 0 ? 0 : clampToNow(state.reservedUntilMs),
  }
}

/** The ticks until the lease expires. */
export const remainingTicks = (state: KeyState): number => (protocol.isHeld(state, NOW) ? state.expiresMs - NOW : 0)

export const serializeKeyState = (state: KeyState): string =>
  `${state.token},${state.claim},${state.expiresMs},${state.revoked ? 'r' : ''},${state.lastEnded},` +
  `${state.ended.map(({ claim }) => claim).join('.')},${state.reservedUntilMs},` +
  state.queue.map(({ claim, freshUntilMs, pollMs }) => `${claim}-${freshUntilMs}-${pollMs}`).join('.')
