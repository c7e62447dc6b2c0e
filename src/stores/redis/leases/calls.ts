// The arguments of the scripts that acquire, renew and release. Each argument costs time. So the shared values of a
// batch are sent once, followed by the claims. Rarely used values come last, and only if needed. The store's settings
// are in the scripts.
import type { AcquireRequest, RenewRequest } from '../../../protocol/contract.js'
import type { ScriptCall } from './batches.js'

export class LeaseCalls {
  readonly release: ScriptCall = {
    id: 'release',
    label: 'a release',
    script: 'release',
    args: [],
    confirm: false,
    urgent: true,
  }
  readonly #retentionMs: number
  readonly #inbox: string
  readonly #floorOf: (name: string) => string
  /** Nearly all acquires of a process share the same arguments, so the latest `ScriptCall` is reused. */
  #last: { holder: string; ttlMs: number; pollMs: number | undefined; call: ScriptCall } | undefined

  constructor(retentionMs: number, inbox: string, floorOf: (name: string) => string) {
    this.#floorOf = floorOf
    this.#retentionMs = retentionMs
    this.#inbox = inbox
  }

  /**
   * Arguments: holder; ttl of the lease; ttl of the record in Redis; the waiter's poll interval and wake-up channel, or
   * 0 if the caller does not wait; the name of the Redis key that stores the lower bound for tokens.
   */
  acquire(holder: string, ttlMs: number, pollMs: number | undefined): ScriptCall {
    const last = this.#last
    if (last?.holder === holder && last.ttlMs === ttlMs && last.pollMs === pollMs) return last.call
    const args = [holder, ...this.#ttls(ttlMs), pollMs === undefined ? '0' : `${pollMs} ${this.#inbox}`]
    const id = `acquire ${ttlMs} ${pollMs} ${holder}`
    const call: ScriptCall = {
      id,
      label: 'an acquire',
      script: 'acquire',
      args,
      argOfSlot: this.#floorOf,
      confirm: true,
      urgent: true,
    }
    this.#last = { holder, ttlMs, pollMs, call }
    return call
  }

  /** Arguments: ttl, and ttl of the record. */
  renew(ttlMs: number): ScriptCall {
    return { id: `renew ${ttlMs}`, label: 'a renewal', script: 'renew', args: this.#ttls(ttlMs), confirm: true }
  }

  #ttls(ttlMs: number): string[] {
    return [String(ttlMs), String(ttlMs + this.#retentionMs)]
  }
}

/**
 * Encodes the rarely used options. If only `tokenFloor` is set, the result is that number. If only `replaces` is set,
 * the result is `=` and that claim. Other combinations are JSON.
 */
export function rareOfAcquire(request: Omit<AcquireRequest, 'key'>): string {
  const { replaces, tokenFloor, restores, limit = 1, meta = null } = request
  if (meta === null && limit === 1 && restores !== true) {
    if (tokenFloor === undefined) return replaces === undefined ? '' : `=${replaces}`
    if (replaces === undefined && Number.isSafeInteger(tokenFloor) && tokenFloor > 0) return String(tokenFloor)
  }
  return JSON.stringify({
    replaces,
    floor: tokenFloor,
    restores,
    limit: limit === 1 ? undefined : limit,
    meta: meta === null ? undefined : JSON.stringify(meta),
  })
}

/**
 * Encodes the rarely used options of a renewal. For a local handover, the result is the new token and the previous
 * claim. With the option `last`, it is the text `last`.
 */
export function rareOfRenewal({ succeeds, last }: RenewRequest): string {
  if (succeeds !== undefined) return `${succeeds.token} ${succeeds.claim}`
  return last === true ? 'last' : ''
}
