// Wrong steps that several faults share.
import type { AcquireRequest } from '../../../src/protocol/contract.js'
import * as right from '../../../src/protocol/protocol.js'
import type { StoreBehaviour } from './naive-store.js'

export const { isHeld } = right

export type State = right.KeyState

export const lostTransition = (state: State) => ({ state, answer: { is: 'lost', reason: 'taken' } }) as const
export const releasedTransition = (state: State) => ({ state, answer: { is: 'released' }, wake: [''] }) as const
export const withoutHolder = (state: State): State => ({ ...state, claim: '', expiresMs: 0, revoked: false })
export const withoutOptions = (request: AcquireRequest): AcquireRequest => ({
  key: request.key,
  claim: request.claim,
  holder: request.holder,
  ttlMs: request.ttlMs,
})
export const isRepeat = (state: State, claim: string, nowMs: number) => isHeld(state, nowMs) && state.claim === claim

/** An acquire that goes wrong when the claim holds already. */
export const onRepeatedAcquire =
  (
    give: (state: State, request: AcquireRequest, nowMs: number) => ReturnType<StoreBehaviour['acquire']>,
  ): StoreBehaviour['acquire'] =>
  (state, request, nowMs, rules) =>
    isRepeat(state, request.claim, nowMs) ? give(state, request, nowMs) : right.acquire(state, request, nowMs, rules)

export const regrantUntil = (state: State, request: AcquireRequest, expiresMs: number) =>
  ({ state: { ...state, expiresMs }, answer: { is: 'granted', token: state.token, ttlMs: request.ttlMs } }) as const

/** A renewal of the right claim that sets another expiry. */
export const renewsUntil =
  (until: (state: State, ttlMs: number, nowMs: number) => number): StoreBehaviour['renew'] =>
  (state, lease, nowMs) => {
    const step = right.renew(state, lease, nowMs)
    if (step.answer.is !== 'renewed') return step
    return { ...step, state: { ...step.state, expiresMs: until(state, lease.ttlMs, nowMs) } }
  }

/** Replaces the renewals that report a local handover. */
export const onLocalHandover =
  (
    give: (
      state: State,
      lease: Parameters<StoreBehaviour['renew']>[1],
      nowMs: number,
    ) => ReturnType<StoreBehaviour['renew']>,
  ): StoreBehaviour['renew'] =>
  (state, lease, nowMs) =>
    lease.succeeds === undefined ? right.renew(state, lease, nowMs) : give(state, lease, nowMs)

/** Changes the state after a correct acquire. */
export const afterAcquire =
  (change: (after: State, before: State, request: AcquireRequest, nowMs: number) => State): StoreBehaviour['acquire'] =>
  (state, request, nowMs, rules) => {
    const step = right.acquire(state, request, nowMs, rules)
    return { ...step, state: change(step.state, state, request, nowMs) }
  }

export const forgetEnded = (state: State): State => ({ ...state, ended: [], lastEnded: '' })

/** Renews without comparing the claim. */
export const renewsAnyClaim: StoreBehaviour['renew'] = (state, { ttlMs }, nowMs) =>
  state.claim === ''
    ? lostTransition(state)
    : { state: { ...state, expiresMs: nowMs + ttlMs }, answer: { is: 'renewed', ttlMs } }

export const releasesAnyClaim: StoreBehaviour['release'] = (state) => releasedTransition(withoutHolder(state))

export const withdrawsNothing: StoreBehaviour['withdraw'] = (state) => ({ state, answer: undefined })

export const withdrawsLikeRelease: StoreBehaviour['withdraw'] = (state, claim, nowMs) => {
  const step = right.release(state, claim, nowMs)
  return { ...step, state: forgetEnded(step.state), answer: undefined }
}

export const resetsTokenWhenFree: StoreBehaviour['read'] = (state, nowMs) =>
  isHeld(state, nowMs) ? state : { ...state, token: 0 }

/** SQL's LIKE, as SQLite and MySQL have it: `%` and `_` are patterns, and case does not count. */
export function likePrefixToRegExp(prefix: string): RegExp {
  const pattern = prefix
    .replace(/[.*+?^${}()|[\]\\]/g, '\\$&')
    .replaceAll('%', '.*')
    .replaceAll('_', '.')
  return new RegExp(`^${pattern}`, 'isu')
}
