// Covers the details of the reference protocol that the conformance suite cannot demand of every store: exact times,
// wake-ups and tokens, and which requests change the stored state.
import { describe, expect, it } from 'vitest'
import type { AcquireRequest } from '../../src/protocol/contract.js'
import * as protocol from '../../src/protocol/protocol.js'

const TTL_MS = 1_000
const POLL_MS = 100
/** A waiter that announces `POLL_MS` and then stops polling becomes stale, and loses its place, after this time. */
const STALE_MS = 2 * POLL_MS
const fastPolling = { queue: { pollMs: POLL_MS } }
/** This waiter stays fresh throughout a test, and its reservation lasts `TTL_MS`. */
const slowPolling = { queue: { pollMs: TTL_MS } }
const rules: protocol.StoreRules = { nextToken: protocol.counterToken, endedRetentionMs: protocol.ENDED_RETENTION_MS }

/** Applies requests to one key, at the time that the test sets. Each claim is also its holder's label. */
class TestKey {
  state = protocol.emptyKeyState()
  nowMs = 0

  atTime(nowMs: number): this {
    this.nowMs = nowMs
    return this
  }

  acquire(claim: string, overrides: Partial<AcquireRequest> = {}) {
    const request = { key: 'k', claim, holder: claim, ttlMs: TTL_MS, ...overrides }
    return this.#apply(protocol.acquire(this.state, request, this.nowMs, rules))
  }

  renew(claim: string, overrides: Partial<Parameters<typeof protocol.renew>[1]> = {}) {
    return this.#apply(protocol.renew(this.state, { claim, ttlMs: TTL_MS, ...overrides }, this.nowMs))
  }

  release(claim: string) {
    return this.#apply(protocol.release(this.state, claim, this.nowMs))
  }

  withdraw(claim: string) {
    return this.#apply(protocol.withdraw(this.state, claim, this.nowMs, rules))
  }

  #apply<Answer>(transition: protocol.KeyTransition<Answer>): protocol.KeyTransition<Answer> {
    this.state = transition.state
    return transition
  }
}

/** Claim `a` acquires the key at time 0 with token 1, and then `waiters` join its queue in order. */
function heldKey(waiters: Record<string, Partial<AcquireRequest>> = {}, limit = 1): TestKey {
  const key = new TestKey()
  key.acquire('a', { limit })
  for (const [claim, overrides] of Object.entries(waiters)) key.acquire(claim, overrides)
  return key
}

const claimsOf = (entries: readonly { claim: string }[]) => entries.map(({ claim }) => claim)

describe('expiry', () => {
  it.each([1, 2])('a lease with limit %i expires exactly when its TTL has elapsed', (limit) => {
    const key = heldKey({}, limit)

    expect(protocol.record('k', key.state, TTL_MS - 1)?.state).toBe('held')
    expect(protocol.record('k', key.state, TTL_MS)?.state).toBe('free')
    expect(key.atTime(TTL_MS).renew('a').answer).toEqual({ is: 'lost', reason: 'expired' })
  })

  it('a new key can be acquired even if the clock is below zero', () => {
    expect(new TestKey().atTime(-1).acquire('a').answer.is).toBe('granted')
  })

  it('a withdrawn claim is remembered for exactly endedRetentionMs, and the next grant then deletes it', () => {
    const key = new TestKey()
    key.withdraw('a')

    expect(protocol.isForgettable(key.state, rules.endedRetentionMs - 1)).toBe(false)
    expect(protocol.isForgettable(key.state, rules.endedRetentionMs)).toBe(true)
    expect(key.atTime(rules.endedRetentionMs).acquire('b').state.ended).toEqual([])
  })

  it('a release that arrives after the withdrawal of its lease returns released', () => {
    const key = heldKey()
    key.withdraw('a')

    expect(key.release('a').answer).toEqual({ is: 'released' })
  })
})

describe('waiters', () => {
  it('after exactly two poll intervals, a stale waiter is no longer listed, and the next waiter deletes it', () => {
    const key = heldKey({ b: fastPolling })

    expect(protocol.record('k', key.state, STALE_MS - 1)?.waiters).toHaveLength(1)
    expect(protocol.record('k', key.state, STALE_MS)?.waiters).toEqual([])
    expect(claimsOf(key.atTime(STALE_MS).acquire('c', fastPolling).state.queue)).toEqual(['c'])
  })

  it('after exactly two poll intervals, a stale writer stops blocking a reader', () => {
    const key = heldKey({ writer: fastPolling, reader: { ...slowPolling, limit: 2 } }, 2)

    // Withdrawing an unrelated claim shows which waiters the store would wake.
    expect(key.atTime(STALE_MS - 1).withdraw('other').wake).toEqual([])
    expect(key.atTime(STALE_MS).withdraw('other').wake).toEqual(['reader'])
    expect(key.acquire('reader', { limit: 2 }).answer.is).toBe('granted')
  })

  it('after exactly two poll intervals, a stale waiter gets no reservation', () => {
    const key = heldKey({ b: fastPolling, c: slowPolling })

    key.atTime(STALE_MS).release('a')

    expect(key.acquire('d').answer).toMatchObject({ because: 'reserved', holder: 'c', remainingMs: TTL_MS })
  })

  it('a free key whose only waiter has not polled for two poll intervals can be pruned or granted', () => {
    const key = heldKey({ b: fastPolling })
    key.release('a')

    expect(protocol.isForgettable(key.state, STALE_MS - 1)).toBe(false)
    expect(protocol.isForgettable(key.state, STALE_MS)).toBe(true)
    expect(key.atTime(STALE_MS).acquire('c').answer.is).toBe('granted')
  })

  it('a reservation ends after exactly one poll interval, and the next waiter gets a full reservation', () => {
    const key = heldKey({ b: fastPolling, c: slowPolling })
    key.release('a')

    // The refusal of a newcomer names the waiter that has the reservation, and its remaining time.
    expect(key.atTime(POLL_MS - 1).acquire('d').answer).toMatchObject({ holder: 'b', remainingMs: 1 })
    expect(key.atTime(POLL_MS).acquire('d')).toMatchObject({
      answer: { holder: 'c', remainingMs: TTL_MS },
      wake: ['c'],
    })
  })
})

describe('wake-ups', () => {
  it('a new watch is not woken while the key is held, or reserved for another waiter', () => {
    const key = heldKey({ b: fastPolling, c: slowPolling })
    expect(protocol.mayBeFree(key.state, 'b', 0)).toBe(false)

    key.release('a') // reserves the key for b, for one poll interval
    expect(protocol.mayBeFree(key.state, 'c', POLL_MS - 1)).toBe(false)
    expect(protocol.mayBeFree(key.state, 'c', POLL_MS)).toBe(true)
  })

  it('a withdrawal or a refused handover wakes no watch while the holder keeps the key', () => {
    expect(heldKey().withdraw('other').wake ?? []).toEqual([])
    expect(heldKey({ b: slowPolling }).acquire('c', { replaces: 'other' }).wake ?? []).toEqual([])
  })

  it.each([
    [TTL_MS - 1, ['b']],
    [TTL_MS, []],
    [TTL_MS + 1, []],
  ])('a renewal with last wakes the first waiter only if it shortens the lease (%i ms)', (ttlMs, expectedWakeUps) => {
    const key = heldKey({ b: slowPolling, c: slowPolling })

    expect(key.renew('a', { ttlMs, last: true }).wake ?? []).toEqual(expectedWakeUps)
  })
})

// The same state object means that the store has nothing to write.
describe('requests that need no write', () => {
  it('a refused handover returns the same state object', () => {
    const key = heldKey()
    const { state } = key

    expect(key.acquire('b', { replaces: 'other' }).state).toBe(state)
  })

  it('a refusal of a reserved key returns the same state object, unless it drops a stale waiter', () => {
    const key = heldKey({ b: slowPolling, c: fastPolling })
    const { state } = key.release('a')

    expect(key.acquire('d').state).toBe(state)
    expect(claimsOf(key.atTime(STALE_MS).acquire('d').state.queue)).toEqual(['b'])
  })
})

// In a local handover, a holder passes its lease to a waiter in its own process. A renewal with `succeeds` records it.
describe('local handovers', () => {
  it.each([
    ['from an expired claim', TTL_MS, 2],
    ['without a higher token', 0, 1],
  ])('a local handover %s is answered with lost, and changes nothing', (_, nowMs, token) => {
    const key = heldKey().atTime(nowMs)
    const { state } = key

    expect(key.renew('b', { succeeds: { claim: 'a', token } }).answer.is).toBe('lost')
    expect(key.state).toBe(state)
  })

  it('a local handover that is retried after the new lease has expired gets the reason expired', () => {
    const key = heldKey()
    const succeeds = { claim: 'a', token: 2 }
    key.renew('b', { succeeds })

    expect(key.atTime(TTL_MS).renew('b', { succeeds }).answer).toEqual({ is: 'lost', reason: 'expired' })
  })
})

describe('tokens', () => {
  it('a token is skipped only if the previous holder may have given it to a local waiter', () => {
    const handoverRules = { ...rules, localHandover: true }

    // The arguments are the previous token, the token that a quorum proposes (or 0), and the time.
    expect(protocol.nextToken(5, 0, 0, handoverRules)).toBe(7)
    expect(protocol.nextToken(5, 0, 0, rules)).toBe(6)
    expect(protocol.nextToken(0, 0, 0, handoverRules), 'the first token').toBe(1)
    expect(protocol.nextToken(5, 6, 0, handoverRules), 'the token that a quorum proposes').toBe(6)
  })

  it('a token in microseconds follows the clock, unless a quorum proposes one', () => {
    // The arguments are the previous token, the proposed token (or 0), and the time in microseconds.
    expect(protocol.microsecondToken(5, 0, 1_000)).toBe(1_000)
    expect(protocol.microsecondToken(5, 9, 1_000)).toBe(9)
  })
})
