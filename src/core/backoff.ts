// Exponential backoff: the pause between the attempts of anything that Holdfast retries.

export interface Backoff {
  /** The pause after the first attempt. */
  readonly minMs: number
  /** The pause doubles with each attempt, up to this. */
  readonly maxMs: number
  /** The largest share of a pause that `random` can take off, from 0 to 1. Default: 0.5. */
  readonly jitter?: number
}

/** Returns the pause after `attempt`, which counts from 1. `random` is from 0 to 1; without it there is no jitter. */
export function backoffMs(attempt: number, { minMs, maxMs, jitter = 0.5 }: Backoff, random = 0): number {
  // The exponent is capped because 0 * Infinity is NaN.
  return Math.min(maxMs, minMs * 2 ** Math.min(attempt - 1, 30)) * (1 - jitter * random)
}
