// Decides which figures are marked as winners, in every table. A figure beats another only if its whole range is
// better.
import { formatSpread } from './numbers.js'
import type { Figure, Measured } from './result.js'

/** An alternative wins if it beats Holdfast, and Holdfast wins if it beats every alternative and the baseline. */
export function isWinner(figure: Figure, { figures, rounds }: Measured): boolean {
  if (rounds === 1) return false // A single sample has no range.
  const opponents = opponentsOf(figure, figures)
  const [first] = opponents
  if (first === undefined || !opponents.every((opponent) => beats(figure, opponent))) return false
  const baseline = figure.against === undefined ? baselineOf(figure, figures) : undefined
  return baseline === undefined || beats(figure, { ...first, ...baseline })
}

/** Returns the baseline's figure in the same column, with a rate converted to the ratio 1. */
function baselineOf(figure: Figure, figures: readonly Figure[]): Figure | undefined {
  // A table can have several baselines, each of which precedes its rows.
  const earlier = figures.slice(0, figures.indexOf(figure)).filter(({ table }) => table === figure.table)
  const baselineRow = earlier.filter(({ unit }) => unit === '/s').at(-1)?.row
  const baseline = earlier.find(({ row, column }) => row === baselineRow && column === figure.column)
  return baseline?.unit === '/s' ? { ...baseline, unit: '×', median: 1, min: 1, max: 1 } : baseline
}

/** An alternative's only opponent is Holdfast, and Holdfast's opponents are all the alternatives. */
export const opponentsOf = ({ table, column, row, against }: Figure, figures: readonly Figure[]): Figure[] =>
  figures.filter(
    (other) => other.table === table && other.column === column && (other.row === against || other.against === row),
  )

function beats(figure: Figure, opponent: Figure): boolean {
  const [own, other] = [roundedRange(figure), roundedRange(opponent)]
  return (figure.better ?? opponent.better) === 'higher' ? own.min > other.max : own.max < other.min
}

/** Rounds as the table does, so that a winner is never marked when the printed ranges touch. */
function roundedRange(figure: Figure): Pick<Figure, 'min' | 'max'> {
  const { min, max } = formatSpread(figure)
  return { min: Number(min.replaceAll(',', '')), max: Number(max.replaceAll(',', '')) }
}
