// The statistics behind the tables: medians with their ranges, percentiles, and fairness.
import { ROUNDS_MANY } from './benchmark.js'

/** The median of a list of numbers, and the ends of their range. */
export interface Spread {
  readonly median: number
  readonly min: number
  readonly max: number
}

/** Throws if `values` is empty. */
export function spread(values: readonly number[]): Spread {
  const sorted = [...values].sort((a, b) => a - b)
  const [min, max] = [sorted[0], sorted[sorted.length - 1]]
  if (min === undefined || max === undefined) throw new RangeError('a spread needs at least one number')
  const half = Math.floor(sorted.length / 2)
  const upper = sorted[half] ?? max
  const median = sorted.length % 2 === 1 ? upper : ((sorted[half - 1] ?? min) + upper) / 2
  return { median, min, max }
}

/**
 * Returns the median of all turns, and the range of the rounds' medians. Neighbouring turns share the state of the
 * machine, so treating them as independent would give too narrow a range. With `ROUNDS_MANY` rounds or more, the range
 * covers only the middle half.
 */
export function spreadOfRounds(rounds: readonly (readonly number[])[]): Spread {
  const medians = rounds.map((turns) => spread(turns).median).sort((a, b) => a - b)
  const dropped = rounds.length >= ROUNDS_MANY ? Math.floor(rounds.length / 4) : 0
  const { min, max } = spread(medians.slice(dropped, medians.length - dropped))
  return { median: spread(rounds.flat()).median, min, max }
}

/** Returns the nearest-rank percentile for a `share` between 0 and 1, or 0 for an empty list. */
export function percentile(values: readonly number[], share: number): number {
  const sorted = [...values].sort((a, b) => a - b)
  return sorted[Math.max(0, Math.ceil(share * sorted.length) - 1)] ?? 0
}

export const sum = (values: readonly number[]): number => values.reduce((total, value) => total + value, 0)

/** Jain's index: 1 if all shares are equal, and 1/n if one of n has everything. */
export const fairness = (shares: readonly number[]): number =>
  sum(shares) ** 2 / (shares.length * sum(shares.map((share) => share ** 2)))
