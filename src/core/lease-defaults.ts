// The default times and limits that are used both for leases and for idempotency keys (`once`).
import type { Backoff } from './backoff.js'

export const DEFAULT_TTL_MS = 30_000
export const DEFAULT_WAIT_MS = 10_000

/** Longer than any real lease, and small enough that sums of ms stay exact. */
export const TEN_YEARS_MS = 10 * 366 * 86_400_000

/** The safety margin: a holder treats its lease as lost this long before the TTL ends. */
export const defaultMarginMs = (ttlMs: number): number => Math.max(20, ttlMs / 10)
export const defaultCallTimeoutMs = (ttlMs: number): number => Math.min(2_000, ttlMs / 8)

/** How long a failing withdrawal, which cancels a request for a lease, is retried. */
export const withdrawalRetryWindowMs = (ttlMs: number): number => Math.max(60_000, 2 * ttlMs)
export const WITHDRAWAL_BACKOFF: Backoff = { minMs: 100, maxMs: 5_000 }
