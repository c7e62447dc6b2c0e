// Keeps the timeouts and TTLs of SQL stores from expiring by chance on a busy machine.
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { waitUntil } from '../../../servers/waiting.js'

/** Longer timers are timeouts. Shorter ones are pauses between attempts. */
const PAUSE_MS_MAX = 50

/**
 * A clock on which timeouts fire 10 s late. A store still stops retrying a locked row in time, but waits for the answer
 * to its last attempt, so the outcome is known. `close` waits for a slow pruning pass.
 */
export function createLenientClock(): Clock & { skip(ms: number): void } {
  let skippedMs = 0
  return {
    ...systemClock,
    monoMs: () => systemClock.monoMs() + skippedMs,
    setTimer: (delayMs, fn) => systemClock.setTimer(delayMs > PAUSE_MS_MAX ? delayMs + 10_000 : delayMs, fn),
    skip(ms) {
      skippedMs += ms
    },
  }
}

/** Makes a lease with a long TTL expire now, by shortening it with a last renewal. */
export async function expireLease(store: LeaseStore, key: string, claim: string): Promise<void> {
  await store.renew([{ key, claim, ttlMs: 1, last: true }])
  await waitUntil('the expiry', async () => (await store.inspect(key))?.state === 'free')
}

/** The time from the grant of a lease to its latest renewal, by the server's clock. */
export async function readRenewedAfterMs(store: LeaseStore, key: string): Promise<number> {
  const { heldMs = 0, remainingMs = 0, ttlMs = 0 } = (await store.inspect(key)) ?? {}
  return heldMs + remainingMs - ttlMs
}
