// Checks whether two runs of a benchmark agree within a tolerance, for `npm run bench -- compare`.

import { digits } from './numbers.js'
import { UsageError } from './options.js'
import type { Figure, Result } from './result.js'
import { markdownTable } from './table.js'

const TOLERANCE_PERCENT = 5

/** Ignores the baselines' absolute rates, because they only show how fast the machine was. */
export function compare(first: Result, second: Result): { text: string; agree: boolean } {
  if (first.bench !== second.bench) throw new UsageError(`two benchmarks: ${first.bench} and ${second.bench}`)

  const figureName = ({ table, row, column }: Figure) => [table, row, column].filter(Boolean).join(', ')
  const mediansByName = ({ figures }: Result) =>
    new Map(figures.filter(({ unit }) => unit !== '/s').map((figure) => [figureName(figure), figure.median]))
  const [firstMedians, secondMedians] = [mediansByName(first), mediansByName(second)]

  let agreeing = 0
  const lines = [...new Set([...firstMedians.keys(), ...secondMedians.keys()])].map((name) => {
    const [firstMedian, secondMedian] = [firstMedians.get(name), secondMedians.get(name)]
    if (firstMedian === undefined || secondMedian === undefined) return [name, '', '', '**in one run only**']
    const percent =
      firstMedian === secondMedian
        ? 0
        : (100 * Math.abs(firstMedian - secondMedian)) / Math.min(firstMedian, secondMedian)
    if (percent <= TOLERANCE_PERCENT) agreeing++
    const difference = `${percent.toFixed(1)} %`
    return [
      name,
      digits(firstMedian),
      digits(secondMedian),
      percent <= TOLERANCE_PERCENT ? difference : `**${difference}**`,
    ]
  })

  const summary = `${agreeing} of ${lines.length} figures agree within ${TOLERANCE_PERCENT} %.`
  return {
    text: `${markdownTable(['', 'first', 'second', 'difference'], lines)}\n\n${summary}`,
    agree: agreeing === lines.length,
  }
}
