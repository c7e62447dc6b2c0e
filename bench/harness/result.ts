// The result of a run: the content of a `--json` file, and of each file in bench/results.
import type { Better } from './benchmark.js'
import type { Machine } from './machine.js'
import type { Spread } from './statistics.js'

/** One cell of a table. `min` and `max` are the ends of the range of its rounds. */
export interface Figure extends Spread {
  /** The title of the table, if the result has several. */
  readonly table?: string
  readonly row: string
  readonly column: string
  /** `×` for a ratio to the baseline, `/s` for the baseline's own rate. Other columns have their unit in the title. */
  readonly unit: '×' | '/s' | ''
  /** For an alternative to Holdfast: Holdfast's row, and the direction in which the two are compared. */
  readonly against?: string
  readonly better?: Better
  /** Whether a library was faster with auto-pipelining, and so was measured with it. */
  readonly isPipelined?: true
}

export interface Measured {
  readonly rounds: number
  readonly figures: readonly Figure[]
  readonly notes: readonly string[]
}

export interface Result extends Measured {
  readonly bench: string
  readonly when: string
  readonly machine: Machine
}

/** Returns the fields that compare a figure with the row `against`, or none if either argument is undefined. */
export const comparisonFields = (
  against: string | undefined,
  better: Better | undefined,
): Pick<Figure, 'against' | 'better'> => (against === undefined || better === undefined ? {} : { against, better })
