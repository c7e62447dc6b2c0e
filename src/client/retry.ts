// Retry policies decide when a waiting caller asks the store again. A policy is a pure function of the situation: the
// number of attempts, the time, and the store's last answer.

import { backoffMs } from '../core/backoff.js'
import { checkDuration, checkInteger } from '../core/checks.js'
import { InvalidArgumentError, type StoreError } from '../core/errors.js'
import { checkOptions } from '../core/options.js'
import type { QueueRequest } from '../protocol/contract.js'

/** The input of a retry policy. */
export interface Situation {
  /**
   * The number of attempts so far, at least 1. An attempt also counts if it only waited behind another caller of this
   * client. Extra requests after wake-ups do not count.
   */
  readonly attempt: number
  /** How long the caller has waited. */
  readonly elapsedMs: number
  /** The holder of the key, if the last attempt found it taken. */
  readonly holder: string | undefined
  /** The time until that holder's lease expires. The client never sleeps longer than this. */
  readonly remainingMs: number | undefined
  /** The error, if the last attempt failed. */
  readonly error: StoreError | undefined
  /** A random number from 0 to just below 1. */
  readonly random: number
}

/** Returns the delay in ms before the next attempt, or null to stop with the last answer. */
export type RetryPolicy = (situation: Situation) => number | null

/** Asks once. */
export const noRetry: RetryPolicy = () => null

/** The option that `fixed` and `exponential` share. */
export interface AttemptLimit {
  /**
   * The total number of attempts. Extra requests after a wake-up or an expiry do not count. Default: as many as fit
   * into `waitMs`.
   */
  readonly maxAttempts?: number
}

/**
 * Asks again at a steady pace.
 *
 * @example
 * ```ts
 * await leases.acquire('report', { retry: fixed({ delayMs: 200, maxAttempts: 5 }) })
 * ```
 */
export function fixed(options: { readonly delayMs: number } & AttemptLimit): RetryPolicy {
  checkOptions(options, ['delayMs', 'maxAttempts'])
  const { delayMs, maxAttempts = Number.POSITIVE_INFINITY } = options
  checkDuration('delayMs', delayMs)
  checkInteger('maxAttempts', maxAttempts, { min: 1, endless: true })
  return ({ attempt }) => (attempt >= maxAttempts ? null : delayMs)
}

/**
 * Waits `minMs` first and twice as long each time, up to `maxMs`. Each delay is shortened at random by up to the share
 * `jitter` (default 0.5), so that waiting clients do not all ask at the same moment.
 *
 * @example
 * ```ts
 * await leases.acquire('report', { retry: exponential({ minMs: 50, maxMs: 2_000 }) })
 * ```
 */
export function exponential(
  options: { readonly minMs: number; readonly maxMs: number; readonly jitter?: number } & AttemptLimit,
): RetryPolicy {
  checkOptions(options, ['minMs', 'maxMs', 'jitter', 'maxAttempts'])
  const { minMs, maxMs, jitter = 0.5, maxAttempts = Number.POSITIVE_INFINITY } = options
  checkDuration('minMs', minMs)
  checkDuration('maxMs', maxMs)
  if (maxMs < minMs) throw new InvalidArgumentError('maxMs', maxMs, `must not be below minMs (${minMs})`)
  if (typeof jitter !== 'number' || !(jitter >= 0 && jitter <= 1))
    throw new InvalidArgumentError('jitter', jitter, 'must be a number from 0 to 1')
  checkInteger('maxAttempts', maxAttempts, { min: 1, endless: true })
  return ({ attempt, random }) => (attempt >= maxAttempts ? null : backoffMs(attempt, { minMs, maxMs, jitter }, random))
}

/** The default policy is quick at first, then asks about once a second, and half as often while the store fails. */
export const defaultRetry: RetryPolicy = ({ attempt, error, random }) =>
  backoffMs(attempt, error === undefined ? { minMs: 25, maxMs: 1_000 } : { minMs: 50, maxMs: 2_000 }, random)

/**
 * The default while a watch reports every write to the key. Polling is then needed only in case the watch stops
 * delivering.
 */
export const watchedRetry: RetryPolicy = ({ random }) => 2_000 * (1 + random)

/** How often a client in the store's queue repeats its request, to show that it is alive. */
export const QUEUE_POLL_MS = 1_000

/**
 * The store reserves a free key for the first waiter for `pollMs`, which is longer than `QUEUE_POLL_MS`. So if a
 * wake-up is lost, the key is still reserved when the waiter next asks.
 */
export const QUEUE_REQUEST: QueueRequest = { pollMs: 1_500 }

/** Polls are aligned to ticks of this length, so that the store can batch the polls of many keys. */
const POLL_TICK_MS = 50

export const untilNextPollMs = (nowMs: number): number =>
  Math.floor((nowMs + QUEUE_POLL_MS) / POLL_TICK_MS) * POLL_TICK_MS - nowMs
