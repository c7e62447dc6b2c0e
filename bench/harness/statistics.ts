// Medians with their range, percentiles, and fairness.
import { ROUNDS_MANY } from './benchmark.js'

/** The middle of some numbers, and the ends of their range. */
export interface Spread {
  readonly median: number
  readonly min: number
  readonly max: number
}

/** The spread of at least one number. */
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
 * The median of all turns, and the range of the medians of the rounds. Neighbouring turns share the state of the
 * machine, so an interval that took them as independent would be too narrow. Of many rounds, the range covers
 * only the middle half.
 */
export function spreadOfRounds(rounds: readonly (readonly number[])[]): Spread {
  const medians = rounds.map((turns) => spread(turns).median).sort((a, b) => a - b)
  const dropped = rounds.length >= ROUNDS_MANY ? Math.floor(rounds.length / 4) : 0
  const { min, max } = spread(medians.slice(dropped, medians.length - dropped))
  return { median: spread(rounds.flat()).median, min, max }
}

/** The value that `share` of the numbers do not exceed (nearest rank); 0 of an empty list. */
export function percentile(values: readonly number[], share: number): number {
  const sorted = [...values].sort((a, b) => a - b)
  return sorted[Math.max(0, Math.ceil(share * sorted.length) - 1)] ?? 0
}

export const sum = (values: readonly number[]): number => values.reduce((total, value) => total + value, 0)

/** Jain's index: 1 if all shares are equal, and 1/n if one of n has everything. */
export const fairness = (shares: readonly number[]): number =>
  sum(shares) ** 2 / (shares.length * sum(shares.map((share) => share ** 2)))
