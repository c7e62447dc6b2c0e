// Exponential backoff: the pause between the attempts of anything that Holdfast retries.

export interface Backoff {
  readonly minMs: number
  readonly maxMs: number
  /** Each pause is shortened by a random fraction. This is the largest such fraction, from 0 to 1. Default: 0.5. */
  readonly jitter?: number
}

/** Returns the pause after `attempt`, which counts from 1. `random` is from 0 to 1; without it there is no jitter. */
export function backoffMs(attempt: number, { minMs, maxMs, jitter = 0.5 }: Backoff, random = 0): number {
  // Without the cap on the exponent, the power would reach Infinity. With a `minMs` of 0, the product would be NaN.
  return Math.min(maxMs, minMs * 2 ** Math.min(attempt - 1, 30)) * (1 - jitter * random)
}
