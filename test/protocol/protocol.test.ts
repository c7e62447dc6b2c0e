// The rules of leases that the conformance suite cannot demand of every store: exact instants, exact wake-ups, exact
// tokens, and which requests change the stored state.
import { describe, expect, it } from 'vitest'
import type { AcquireRequest } from '../../src/protocol/contract.js'
import * as protocol from '../../src/protocol/protocol.js'

const TTL_MS = 1_000
const POLL_MS = 100
/** A waiter that polls every `POLL_MS` loses its place after this time. */
const STALE_MS = 2 * POLL_MS
const polling = { queue: { pollMs: POLL_MS } }
const patient = { queue: { pollMs: TTL_MS } }
const rules: protocol.StoreRules = { nextToken: protocol.counterToken, endedRetentionMs: protocol.ENDED_RETENTION_MS }

/** One key, whose time a test sets. Each claim is also its holder's label. */
class Key {
  state = protocol.emptyKeyState()
  nowMs = 0

  at(nowMs: number): this {
    this.nowMs = nowMs
    return this
  }

  acquire(claim: string, more: Partial<AcquireRequest> = {}) {
    const request = { key: 'k', claim, holder: claim, ttlMs: TTL_MS, ...more }
    return this.#apply(protocol.acquire(this.state, request, this.nowMs, rules))
  }

  renew(claim: string, more: Partial<Parameters<typeof protocol.renew>[1]> = {}) {
    return this.#apply(protocol.renew(this.state, { claim, ttlMs: TTL_MS, ...more }, this.nowMs))
  }

  release(claim: string) {
    return this.#apply(protocol.release(this.state, claim, this.nowMs))
  }

  withdraw(claim: string) {
    return this.#apply(protocol.withdraw(this.state, claim, this.nowMs, rules))
  }

  #apply<Answer>(step: protocol.KeyTransition<Answer>): protocol.KeyTransition<Answer> {
    this.state = step.state
    return step
  }
}

/** A key that claim a holds with token 1 since time 0, and for which these claims wait. */
function held(waiters: Record<string, Partial<AcquireRequest>> = {}, limit = 1): Key {
  const key = new Key()
  key.acquire('a', { limit })
  for (const [claim, more] of Object.entries(waiters)) key.acquire(claim, more)
  return key
}

const claimsOf = (entries: readonly { claim: string }[]) => entries.map(({ claim }) => claim)

describe('expiry', () => {
  it.each([1, 2])('a lease with limit %i expires exactly when its TTL has elapsed', (limit) => {
    const key = held({}, limit)
    expect(protocol.record('k', key.state, TTL_MS - 1)?.state).toBe('held')
    expect(protocol.record('k', key.state, TTL_MS)?.state).toBe('free')
    expect(key.at(TTL_MS).renew('a').answer).toEqual({ is: 'lost', reason: 'expired' })
  })

  it('a key without a claim is free, also on a clock that starts below zero', () => {
    expect(new Key().at(-1).acquire('a').answer.is).toBe('granted')
  })

  it('a withdrawn claim is kept for exactly its retention, and the next grant then deletes it', () => {
    const key = new Key()
    key.withdraw('a')
    expect(protocol.isForgettable(key.state, rules.endedRetentionMs - 1)).toBe(false)
    expect(protocol.isForgettable(key.state, rules.endedRetentionMs)).toBe(true)
    expect(key.at(rules.endedRetentionMs).acquire('b').state.ended).toEqual([])
  })

  it('a release that arrives after the withdrawal of its lease returns released', () => {
    const key = held()
    key.withdraw('a')
    expect(key.release('a').answer).toEqual({ is: 'released' })
  })
})

describe('waiters', () => {
  it('after exactly two poll intervals, a silent waiter is hidden, and the next waiter deletes it', () => {
    const key = held({ b: polling })
    expect(protocol.record('k', key.state, STALE_MS - 1)?.waiters).toHaveLength(1)
    expect(protocol.record('k', key.state, STALE_MS)?.waiters).toEqual([])
    expect(claimsOf(key.at(STALE_MS).acquire('c', polling).state.queue)).toEqual(['c'])
  })

  it('after exactly two poll intervals, a silent writer stops blocking a reader', () => {
    const key = held({ writer: polling, reader: { ...patient, limit: 2 } }, 2)
    expect(key.at(STALE_MS - 1).withdraw('other').wake).toEqual([])
    expect(key.at(STALE_MS).withdraw('other').wake).toEqual(['reader'])
    expect(key.acquire('reader', { limit: 2 }).answer.is).toBe('granted')
  })

  it('after exactly two poll intervals, a silent waiter gets no reservation', () => {
    const key = held({ b: polling, c: patient })
    key.at(STALE_MS).release('a')
    expect(key.acquire('d').answer).toMatchObject({ because: 'reserved', holder: 'c', remainingMs: TTL_MS })
  })

  it('a free key whose only waiter has been silent for two poll intervals can be pruned or granted', () => {
    const key = held({ b: polling })
    key.release('a')
    expect(protocol.isForgettable(key.state, STALE_MS - 1)).toBe(false)
    expect(protocol.isForgettable(key.state, STALE_MS)).toBe(true)
    expect(key.at(STALE_MS).acquire('c').answer.is).toBe('granted')
  })

  it('a reservation ends after exactly one poll interval, and the next waiter gets a whole one', () => {
    const key = held({ b: polling, c: patient })
    key.release('a')
    expect(key.at(POLL_MS - 1).acquire('d').answer).toMatchObject({ holder: 'b', remainingMs: 1 })
    expect(key.at(POLL_MS).acquire('d')).toMatchObject({ answer: { holder: 'c', remainingMs: TTL_MS }, wake: ['c'] })
  })
})

describe('wake-ups', () => {
  it('a new watch is not woken while the key is held, or reserved for another waiter', () => {
    const key = held({ b: polling, c: patient })
    expect(protocol.mayBeFree(key.state, 'b', 0)).toBe(false)
    key.release('a')
    expect(protocol.mayBeFree(key.state, 'c', POLL_MS - 1)).toBe(false)
    expect(protocol.mayBeFree(key.state, 'c', POLL_MS)).toBe(true)
  })

  it('a withdrawal or a refused handover wakes no watch while the holder keeps the key', () => {
    expect(held().withdraw('other').wake ?? []).toEqual([])
    expect(held({ b: patient }).acquire('c', { replaces: 'other' }).wake ?? []).toEqual([])
  })

  it.each([
    [TTL_MS - 1, ['b']],
    [TTL_MS, []],
    [TTL_MS + 1, []],
  ])('a last renewal wakes the first waiter only if it shortens the lease (%i ms)', (ttlMs, woken) => {
    expect(held({ b: patient, c: patient }).renew('a', { ttlMs, last: true }).wake ?? []).toEqual(woken)
  })
})

describe('requests that need no write', () => {
  it('a refused handover returns the same state object', () => {
    const key = held()
    const { state } = key
    expect(key.acquire('b', { replaces: 'other' }).state).toBe(state)
  })

  it('a refusal of a reserved key returns the same state object, unless it drops a silent waiter', () => {
    const key = held({ b: patient, c: polling })
    const { state } = key.release('a')
    expect(key.acquire('d').state).toBe(state)
    expect(claimsOf(key.at(STALE_MS).acquire('d').state.queue)).toEqual(['b'])
  })
})

describe('local handovers', () => {
  it.each([
    ['from an expired claim', TTL_MS, 2],
    ['without a higher token', 0, 1],
  ])('a local handover %s is lost, and changes nothing', (_, nowMs, token) => {
    const key = held().at(nowMs)
    const { state } = key
    expect(key.renew('b', { succeeds: { claim: 'a', token } }).answer.is).toBe('lost')
    expect(key.state).toBe(state)
  })

  it('a local handover that is repeated after the new lease has expired is lost as expired', () => {
    const key = held()
    const succeeds = { claim: 'a', token: 2 }
    key.renew('b', { succeeds })
    expect(key.at(TTL_MS).renew('b', { succeeds }).answer).toEqual({ is: 'lost', reason: 'expired' })
  })
})

describe('tokens', () => {
  it('a token is skipped only if the previous holder may have given it to a local waiter', () => {
    const withHandover = { ...rules, localHandover: true }
    expect(protocol.nextToken(5, 0, 0, withHandover)).toBe(7)
    expect(protocol.nextToken(5, 0, 0, rules)).toBe(6)
    expect(protocol.nextToken(0, 0, 0, withHandover), 'the first token').toBe(1)
    expect(protocol.nextToken(5, 6, 0, withHandover), 'the token that a quorum proposes').toBe(6)
  })

  it('a token in microseconds follows the clock, unless a quorum proposes one', () => {
    expect(protocol.microsecondToken(5, 0, 1_000)).toBe(1_000)
    expect(protocol.microsecondToken(5, 9, 1_000)).toBe(9)
  })
})
