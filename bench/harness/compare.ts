// Whether two runs of one benchmark agree.

import { digits } from './numbers.js'
import { UsageError } from './options.js'
import type { Figure, Result } from './result.js'
import { markdown } from './table.js'

const TOLERANCE_PERCENT = 5

/** The baselines' own rates are left out, since they only say how fast the machine was. */
export function compare(first: Result, second: Result): { text: string; agree: boolean } {
  if (first.bench !== second.bench) throw new UsageError(`two benchmarks: ${first.bench} and ${second.bench}`)
  const nameOf = ({ table, row, column }: Figure) => [table, row, column].filter(Boolean).join(', ')
  const mediansOf = ({ figures }: Result) =>
    new Map(figures.filter(({ unit }) => unit !== '/s').map((figure) => [nameOf(figure), figure.median]))
  const [before, after] = [mediansOf(first), mediansOf(second)]
  let agreeing = 0
  const lines = [...new Set([...before.keys(), ...after.keys()])].map((name) => {
    const [a, b] = [before.get(name), after.get(name)]
    if (a === undefined || b === undefined) return [name, '', '', '**in one run only**']
    const percent = a === b ? 0 : (100 * Math.abs(a - b)) / Math.min(a, b)
    if (percent <= TOLERANCE_PERCENT) agreeing++
    const difference = `${percent.toFixed(1)} %`
    return [name, digits(a), digits(b), percent <= TOLERANCE_PERCENT ? difference : `**${difference}**`]
  })
  const summary = `${agreeing} of ${lines.length} figures agree within ${TOLERANCE_PERCENT} %.`
  return {
    text: `${markdown(['', 'first', 'second', 'difference'], lines)}\n\n${summary}`,
    agree: agreeing === lines.length,
  }
}
