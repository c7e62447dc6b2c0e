// The reference implementation of the lease protocol: a state machine for one key. Each operation is a pure function
// that takes the key's state, a request and the store's time, and returns the new state, the answer, and the waiters to
// wake (`''` wakes them all).
//
// - A claim is the unique id of one acquisition. Retries reuse it, which makes the operations idempotent.
// - A refused claim can join the key's queue. A key that becomes free is briefly reserved for the first waiter.
// - A claim has ended once it is released, replaced, withdrawn (cancelled by its caller) or revoked with `force`.
//
// The memory, SQLite, MongoDB, NATS and Kubernetes stores call these functions. Redis, Postgres and MySQL repeat them
// in Lua and SQL, often under the same names, and tests check that the answers match. etcd uses its own leases instead.
import type {
  AcquireRequest,
  Granted,
  HandoverRequest,
  QueueRequest,
  Refused,
  ReleaseOutcome,
  RenewOutcome,
  RenewRequest,
  StoreLostReason,
} from './contract.js'
import { LIMIT_MAX } from './contract.js'
import { hasRoom, waitersWithRoom } from './limit.js'
import {
  checkToken,
  type EndedClaim,
  isHeld,
  isHeldExclusively,
  type KeyState,
  type KeyTransition,
  liveSharedHolders,
  nextToken,
  type SharedHolder,
  type StoreRules,
} from './state.js'

export { record } from './record.js'
export * from './state.js'

export function acquire(
  before: KeyState,
  request: AcquireRequest,
  nowMs: number,
  rules: StoreRules,
): KeyTransition<Granted | Refused> {
  const { claim, replaces } = request
  if (hasEnded(before, claim)) return { state: before, answer: refusal(before, 'ended', nowMs) }

  const advancedState = passTurn(replaces === undefined ? before : endClaim(before, replaces, nowMs), nowMs)
  const { state, answer } = decide(advancedState, request, nowMs, rules)
  if (replaces !== undefined) {
    const replaced = leaseOf(before, replaces, nowMs) !== undefined || wasReleased(before, replaces)
    return { state, answer: { ...answer, replaced }, wake: waitersWithRoom(state, nowMs) }
  }

  // No timer runs when a lease or a reservation expires, so this request may be the first to notice the expiry. In that
  // case `passTurn` has just reserved the key for the next waiter, and that waiter has to be woken.
  const hasTurnPassed = advancedState.reservedUntilMs !== before.reservedUntilMs
  return hasTurnPassed ? { state, answer, wake: waitersWithRoom(state, nowMs) } : { state, answer }
}

function decide(
  state: KeyState,
  request: AcquireRequest,
  nowMs: number,
  rules: StoreRules,
): KeyTransition<Granted | Refused> {
  const { claim, ttlMs, limit = 1, tokenFloor = 0 } = request
  const existingLease = leaseOf(state, claim, nowMs)
  if (existingLease !== undefined) {
    if (existingLease.revoked) return { state, answer: refusal(state, 'revoked', nowMs) }
    // A repeated acquire keeps the token and never shortens the lease.
    const token = checkToken(Math.max(existingLease.token, tokenFloor))
    const extendedState = updateLease(state, claim, {
      token,
      expiresMs: Math.max(existingLease.expiresMs, nowMs + ttlMs),
    })
    return { state: extendedState, answer: { is: 'granted', token, ttlMs } }
  }

  if (!hasRoom(state, claim, limit, nowMs)) {
    const answer = refusal(state, isHeld(state, nowMs) ? 'held' : 'reserved', nowMs)
    return { state: request.queue === undefined ? state : joinQueue(state, request, request.queue, nowMs), answer }
  }

  const token = checkToken(nextToken(state.token, tokenFloor, nowMs, rules))
  return { state: grant(state, request, token, nowMs), answer: { is: 'granted', token, ttlMs } }
}

function grant(state: KeyState, request: AcquireRequest, token: number, nowMs: number): KeyState {
  const { claim, holder, ttlMs, limit = 1, meta = null } = request
  const expiresMs = nowMs + ttlMs
  const exclusiveState: KeyState = {
    token,
    claim,
    holder,
    ttlMs,
    grantedMs: nowMs,
    expiresMs,
    revoked: false,
    changes: state.changes + 1,
    meta,
    lastEnded: state.lastEnded,
    ended: dropExpiredTombstones(state.ended, nowMs),
    queue: leaveQueue(state, claim).queue,
    reservedUntilMs: 0,
    shared: [],
  }
  if (limit === 1) return exclusiveState

  const newHolder: SharedHolder = { claim, holder, token, limit, grantedMs: nowMs, expiresMs, revoked: false, meta }
  return { ...exclusiveState, claim: '', expiresMs: 0, shared: [...liveSharedHolders(state, nowMs), newHolder] }
}

/** With `succeeds`, first records that `claim` has taken the lease over from `succeeds.claim`: see `handOver`. */
export function renew(
  before: KeyState,
  { claim, ttlMs, succeeds, last }: Pick<RenewRequest, 'claim' | 'ttlMs' | 'succeeds' | 'last'>,
  nowMs: number,
): KeyTransition<RenewOutcome> {
  const state = succeeds === undefined ? before : handOver(before, claim, succeeds, nowMs)
  const lease = leaseOf(state, claim, nowMs)
  if (lease === undefined) {
    // If a handover has failed, the store has never seen the new claim, so report why the previous claim lost the key.
    const isClaimKnown = succeeds === undefined || state.claim === claim || hasEnded(state, claim)
    return { state, answer: { is: 'lost', reason: whyLost(state, isClaimKnown ? claim : succeeds.claim) } }
  }
  if (lease.revoked) return { state, answer: { is: 'lost', reason: 'revoked' } }

  const expiresMs = last === true ? nowMs + ttlMs : Math.max(lease.expiresMs, nowMs + ttlMs)
  const transition: KeyTransition<RenewOutcome> = {
    state: updateLease({ ...state, ttlMs }, claim, { expiresMs }),
    answer: { is: 'renewed', ttlMs },
  }
  // A renewal with `last` can shorten the lease. The first waiter may be sleeping until the old expiry, so it is woken.
  return expiresMs < lease.expiresMs ? { ...transition, wake: [state.queue[0]?.claim ?? ''] } : transition
}

export function release(state: KeyState, claim: string, nowMs: number): KeyTransition<ReleaseOutcome> {
  if (leaseOf(state, claim, nowMs) === undefined) {
    const answer: ReleaseOutcome = wasReleased(state, claim)
      ? { is: 'released' }
      : { is: 'lost', reason: whyLost(state, claim) }
    return { state, answer }
  }
  return freed(endClaim(state, claim, nowMs), { is: 'released' }, nowMs)
}

export function withdraw(state: KeyState, claim: string, nowMs: number, rules: StoreRules): KeyTransition<undefined> {
  const revoked = false
  return freed(tombstone(state, claim, nowMs, rules, revoked), undefined, nowMs)
}

/** Revokes all current holders, unless the key has left `onlyClaim`. The answer says whether there were any. */
export function revoke(
  state: KeyState,
  force: boolean,
  nowMs: number,
  rules: StoreRules,
  onlyClaim?: string,
): KeyTransition<boolean> {
  if (onlyClaim !== undefined && !(isHeldExclusively(state, nowMs) && state.claim === onlyClaim))
    return { state, answer: false }
  const holders = holdersOf(state, nowMs)
  if (holders.length === 0) return { state, answer: false }

  let nextState = state
  for (const { claim } of holders)
    nextState = force
      ? tombstone(nextState, claim, nowMs, rules, true)
      : updateLease(nextState, claim, { revoked: true })
  return force ? freed(nextState, true, nowMs) : { state: nextState, answer: true }
}

/**
 * Whether the key's record can be deleted: it has no holder, no waiter and no withdrawn claim to remember. A store that
 * deletes the record must ensure that the key's future tokens are higher than the token in the record.
 */
export function isForgettable(state: KeyState, nowMs: number): boolean {
  return (
    !isHeld(state, nowMs) &&
    state.ended.every((entry) => entry.untilMs <= nowMs) &&
    state.queue.every((waiter) => waiter.freshUntilMs <= nowMs)
  )
}

/** Whether an acquire of this claim could succeed. If so, the client that waits with this claim should be woken. */
export function mayBeFree(state: KeyState, claim: string, nowMs: number): boolean {
  if (!isHeld(state, nowMs) && nowMs >= state.reservedUntilMs) return true
  // The store knows a claim's `limit` only if the claim is queued. For any other claim it assumes the highest limit,
  // because a needless wake-up is harmless.
  const { limit = 1 } = state.queue.find((waiter) => waiter.claim === claim) ?? { limit: LIMIT_MAX }
  return hasRoom(state, claim, limit, nowMs)
}

/** The fields that exclusive and shared holders have in common. An exclusive holder is stored in `KeyState` itself. */
type Lease = Omit<SharedHolder, 'limit'>

const holdersOf = (state: KeyState, nowMs: number): readonly Lease[] =>
  isHeldExclusively(state, nowMs) ? [state] : liveSharedHolders(state, nowMs)

/** The lease of a claim, unless it has expired: an expired lease can be neither renewed nor released. */
const leaseOf = (state: KeyState, claim: string, nowMs: number) =>
  holdersOf(state, nowMs).find((holder) => holder.claim === claim)

function updateLease(state: KeyState, claim: string, change: Partial<Lease>): KeyState {
  if (state.claim === claim) return { ...state, ...change }
  return {
    ...state,
    shared: state.shared.map((holder) => (holder.claim === claim ? { ...holder, ...change } : holder)),
  }
}

/**
 * Whether this claim is the one that most recently released the key. A client may repeat its release, or its acquire
 * with `replaces`. This check lets the repeated request get the same answer as the original.
 */
const wasReleased = (state: KeyState, claim: string) =>
  state.lastEnded === claim && !state.ended.some((entry) => entry.claim === claim && entry.revoked)

const hasEnded = (state: KeyState, claim: string) =>
  state.lastEnded === claim || state.ended.some((entry) => entry.claim === claim)

function whyLost(state: KeyState, claim: string): StoreLostReason {
  if (state.claim === claim) return state.revoked ? 'revoked' : 'expired'
  const entry = state.ended.find((ended) => ended.claim === claim)
  if (entry !== undefined) return entry.revoked ? 'revoked' : 'released'
  if (state.lastEnded === claim) return 'released'
  return state.claim === '' ? 'expired' : 'taken'
}

function endClaim(state: KeyState, claim: string, nowMs: number): KeyState {
  const nextState = leaveQueue(state, claim)
  if (nextState.claim === claim) return { ...nextState, claim: '', expiresMs: 0, revoked: false, lastEnded: claim }
  if (leaseOf(nextState, claim, nowMs) === undefined) return nextState
  return {
    ...nextState,
    shared: liveSharedHolders(nextState, nowMs).filter((holder) => holder.claim !== claim),
    lastEnded: claim,
  }
}

/**
 * Ends a claim, and leaves a tombstone in `ended` for at least `endedRetentionMs`. An acquire of this claim may still
 * be on its way to the store. The tombstone makes the store refuse it, since that lease would be orphaned.
 */
function tombstone(state: KeyState, claim: string, nowMs: number, rules: StoreRules, revoked: boolean): KeyState {
  const untilMs = nowMs + Math.max(rules.endedRetentionMs, 2 * state.ttlMs)
  const otherTombstones = dropExpiredTombstones(state.ended, nowMs).filter((entry) => entry.claim !== claim)
  return { ...endClaim(state, claim, nowMs), ended: [...otherTombstones, { claim, untilMs, revoked }] }
}

function leaveQueue(state: KeyState, claim: string): KeyState {
  const index = state.queue.findIndex((waiter) => waiter.claim === claim)
  if (index < 0) return state
  const queue = state.queue.filter((waiter) => waiter.claim !== claim)
  return { ...state, queue, reservedUntilMs: index === 0 ? 0 : state.reservedUntilMs }
}

/**
 * Advances the queue while the key is free:
 * 1. Drops the waiters that have stopped polling, and the first waiter if it has let its reservation expire.
 * 2. Reserves the key for the waiter at the front, for one poll interval, unless it already has a reservation.
 */
function passTurn(state: KeyState, nowMs: number): KeyState {
  if (state.queue.length === 0 || isHeld(state, nowMs)) return state

  const hasReservationExpired = state.reservedUntilMs !== 0 && nowMs >= state.reservedUntilMs
  const queue = state.queue.filter(
    (waiter, index) => waiter.freshUntilMs > nowMs && !(hasReservationExpired && index === 0),
  )

  const head = queue[0]
  if (head === undefined) return { ...state, queue, reservedUntilMs: 0 }
  const isReservedForHead = head === state.queue[0] && state.reservedUntilMs !== 0
  if (isReservedForHead) return queue.length === state.queue.length ? state : { ...state, queue }
  return { ...state, queue, reservedUntilMs: nowMs + head.pollMs }
}

/**
 * Records a local handover: the holder has passed its lease directly to a waiter in the same process. That waiter
 * bypasses the store's queue. So once a process has the key, the callers already waiting in that process are served
 * before other processes.
 */
function handOver(state: KeyState, claim: string, handover: HandoverRequest, nowMs: number): KeyState {
  if (state.claim !== handover.claim || !isHeldExclusively(state, nowMs) || state.revoked) return state
  if (hasEnded(state, claim) || handover.token <= state.token) return state

  return {
    ...state,
    token: checkToken(handover.token),
    claim,
    grantedMs: nowMs,
    changes: state.changes + 1,
    meta: null,
    lastEnded: handover.claim,
    ended: dropExpiredTombstones(state.ended, nowMs),
  }
}

function freed<Answer>(before: KeyState, answer: Answer, nowMs: number): KeyTransition<Answer> {
  if (isHeldExclusively(before, nowMs)) return { state: before, answer }
  const state = passTurn(before, nowMs)
  return { state, answer, wake: state.queue.length === 0 ? [''] : waitersWithRoom(state, nowMs) }
}

function refusal(state: KeyState, because: Refused['because'], nowMs: number): Refused {
  const holders = holdersOf(state, nowMs)
  const blocker = holders[0] ?? state.queue[0]
  const untilMs = holders.length > 0 ? Math.min(...holders.map(({ expiresMs }) => expiresMs)) : state.reservedUntilMs
  const remainingMs = blocker === undefined ? 0 : Math.max(0, untilMs - nowMs)
  return { is: 'held', because, holder: blocker?.holder ?? '', token: state.token, remainingMs }
}

/** A claim that is already queued keeps its position. */
function joinQueue(state: KeyState, request: AcquireRequest, { pollMs }: QueueRequest, nowMs: number): KeyState {
  const { claim, holder, limit = 1 } = request
  const existingEntry = state.queue.find((waiter) => waiter.claim === claim)
  const entry = {
    claim,
    holder: existingEntry?.holder ?? holder,
    sinceMs: existingEntry?.sinceMs ?? nowMs,
    pollMs,
    freshUntilMs: nowMs + 2 * pollMs,
    ...(limit === 1 ? {} : { limit }),
  }

  if (existingEntry !== undefined)
    return { ...state, queue: state.queue.map((waiter) => (waiter === existingEntry ? entry : waiter)) }
  return { ...state, queue: [...state.queue.filter((waiter) => waiter.freshUntilMs > nowMs), entry] }
}

const dropExpiredTombstones = (ended: readonly EndedClaim[], nowMs: number): readonly EndedClaim[] =>
  ended.length === 0 ? ended : ended.filter((entry) => entry.untilMs > nowMs)
