// The one rule that marks a winner, in every table: its whole range is better than its opponent's.
import { printed } from './numbers.js'
import type { Figure, Measured } from './result.js'

/** An alternative wins if it beats Holdfast, and Holdfast wins if it beats every alternative. */
export function isWinner(figure: Figure, { figures, rounds }: Measured): boolean {
  if (rounds === 1) return false // A single sample has no range.
  const opponents = opponentsOf(figure, figures)
  return opponents.length > 0 && opponents.every((opponent) => beats(figure, opponent))
}

/** Holdfast's figure for an alternative, and the alternatives for Holdfast's figure. */
export const opponentsOf = ({ table, column, row, against }: Figure, figures: readonly Figure[]): Figure[] =>
  figures.filter((at) => at.table === table && at.column === column && (at.row === against || at.against === row))

export function beats(figure: Figure, opponent: Figure): boolean {
  const [own, other] = [rangeOf(figure), rangeOf(opponent)]
  return (figure.better ?? opponent.better) === 'higher' ? own.min > other.max : own.max < other.min
}

/** Rounded as in the table, so that a mark never stands beside ranges that touch. */
function rangeOf(figure: Figure): Pick<Figure, 'min' | 'max'> {
  const { min, max } = printed(figure)
  return { min: Number(min.replaceAll(',', '')), max: Number(max.replaceAll(',', '')) }
}
