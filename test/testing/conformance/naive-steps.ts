// Incorrect protocol steps, and helpers to build them, that several deliberate faults share.
import type { AcquireRequest } from '../../../src/protocol/contract.js'
import * as protocol from '../../../src/protocol/protocol.js'
import type { StoreBehaviour } from './naive-store.js'

export const { isHeld } = protocol

export type State = protocol.KeyState

export const lostTransition = (state: State) => ({ state, answer: { is: 'lost', reason: 'taken' } }) as const
export const releasedTransition = (state: State) => ({ state, answer: { is: 'released' }, wake: [''] }) as const
export const withoutHolder = (state: State): State => ({ ...state, claim: '', expiresMs: 0, revoked: false })
export const withoutOptions = (request: AcquireRequest): AcquireRequest => ({
  key: request.key,
  claim: request.claim,
  holder: request.holder,
  ttlMs: request.ttlMs,
})
/** Whether an acquire by `claim` is a repeat, because that claim already holds the key. */
export const isRepeat = (state: State, claim: string, nowMs: number) => isHeld(state, nowMs) && state.claim === claim

/** Replaces the acquires whose claim already holds the key. All other acquires are correct. */
export const onRepeatedAcquire =
  (
    faultyStep: (state: State, request: AcquireRequest, nowMs: number) => ReturnType<StoreBehaviour['acquire']>,
  ): StoreBehaviour['acquire'] =>
  (state, request, nowMs, rules) =>
    isRepeat(state, request.claim, nowMs)
      ? faultyStep(state, request, nowMs)
      : protocol.acquire(state, request, nowMs, rules)

export const regrantUntil = (state: State, request: AcquireRequest, expiresMs: number) =>
  ({ state: { ...state, expiresMs }, answer: { is: 'granted', token: state.token, ttlMs: request.ttlMs } }) as const

/** A renewal that is correct, except that `getExpiresMs` chooses the new expiry. */
export const renewsUntil =
  (getExpiresMs: (state: State, ttlMs: number, nowMs: number) => number): StoreBehaviour['renew'] =>
  (state, lease, nowMs) => {
    const transition = protocol.renew(state, lease, nowMs)
    if (transition.answer.is !== 'renewed') return transition
    return { ...transition, state: { ...transition.state, expiresMs: getExpiresMs(state, lease.ttlMs, nowMs) } }
  }

/** Replaces the renewals that report a local handover. */
export const onLocalHandover =
  (
    faultyStep: (
      state: State,
      lease: Parameters<StoreBehaviour['renew']>[1],
      nowMs: number,
    ) => ReturnType<StoreBehaviour['renew']>,
  ): StoreBehaviour['renew'] =>
  (state, lease, nowMs) =>
    lease.succeeds === undefined ? protocol.renew(state, lease, nowMs) : faultyStep(state, lease, nowMs)

/** Changes the state after a correct acquire. */
export const afterAcquire =
  (change: (after: State, before: State, request: AcquireRequest, nowMs: number) => State): StoreBehaviour['acquire'] =>
  (state, request, nowMs, rules) => {
    const transition = protocol.acquire(state, request, nowMs, rules)
    return { ...transition, state: change(transition.state, state, request, nowMs) }
  }

/** Forgets which claims were released or withdrawn. */
export const forgetEnded = (state: State): State => ({ ...state, ended: [], lastEnded: '' })

/** Renews without comparing the claim. */
export const renewsAnyClaim: StoreBehaviour['renew'] = (state, { ttlMs }, nowMs) =>
  state.claim === ''
    ? lostTransition(state)
    : { state: { ...state, expiresMs: nowMs + ttlMs }, answer: { is: 'renewed', ttlMs } }

export const releasesAnyClaim: StoreBehaviour['release'] = (state) => releasedTransition(withoutHolder(state))

export const withdrawsNothing: StoreBehaviour['withdraw'] = (state) => ({ state, answer: undefined })

export const withdrawsLikeRelease: StoreBehaviour['withdraw'] = (state, claim, nowMs) => {
  const transition = protocol.release(state, claim, nowMs)
  return { ...transition, state: forgetEnded(transition.state), answer: undefined }
}

export const resetsTokenWhenFree: StoreBehaviour['read'] = (state, nowMs) =>
  isHeld(state, nowMs) ? state : { ...state, token: 0 }

/** Matches as LIKE does in SQLite and MySQL: `%` and `_` are wildcards, and case is ignored. */
export function likePrefixToRegExp(prefix: string): RegExp {
  const pattern = prefix
    .replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
    .replaceAll('%', '.*')
    .replaceAll('_', '.')
  return new RegExp(`^${pattern}`, 'isu')
}
