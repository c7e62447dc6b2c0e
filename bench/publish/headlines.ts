// The README's table: a few figures of Holdfast, each beside its alternative.
import { HOLDFAST, ONE, REQUESTS } from '../harness/benchmark.js'
import type { Figure, Result } from '../harness/result.js'
import { digits, markdown, ratio } from '../harness/table.js'

interface Headline {
  readonly title: string
  readonly callers: number
  readonly bench: string
  /** The title of the table, if it has one. */
  readonly table?: string
  /** A column of ratios, or of times in ms. */
  readonly column: string
  /** Holdfast's row, if it has another name. */
  readonly own?: string
  /** The rows of the alternatives. Default: the one with the highest throughput. */
  readonly others?: readonly string[]
}

const one = { callers: ONE.inFlight, column: ONE.title }
const served = (table: string, title = table): Headline => ({
  title,
  callers: REQUESTS.inFlight,
  bench: 'server',
  table,
  column: REQUESTS.title,
})

export const HEADLINES: readonly Headline[] = [
  served('A lock in Redis'),
  served('A cache hit in Redis'),
  { title: 'A lock in Redis, 1 ms away', bench: 'redis-distant', ...one },
  served('A lock in Redis, 1 ms away', ''),
  served('A cache hit in Redis, 1 ms away'),
  served('A lock in a Redis Cluster'),
  { title: 'A lock in Postgres', bench: 'postgres', ...one },
  served('A lock in Postgres', ''),
  {
    title: 'A fenced Postgres transaction, new token',
    callers: 1,
    bench: 'fence',
    column: 'new token',
    own: 'Postgres, transaction',
    others: ['Postgres, by hand'],
  },
  {
    title: 'Longest waits for one Redis key (p99)',
    callers: 16,
    bench: 'redis-contention',
    column: 'p99 wait, ms',
    others: ['BLPOP', 'redis-semaphore'],
  },
]

/** Leaves out the rows that have no result. */
export function headlines(results: readonly Result[]): string | undefined {
  const lines = HEADLINES.flatMap(({ title, callers, bench, table, column, own = HOLDFAST, others }) => {
    const all = results.find((result) => result.bench === bench)?.figures ?? []
    const figures = all.filter((at) => at.table === table && at.column === column)
    const ownFigure = figures.find(({ row }) => row === own)
    if (ownFigure === undefined) return []
    const alternatives = others === undefined ? fastest(figures) : figures.filter(({ row }) => others.includes(row))
    const named = alternatives.map(
      (figure) => `${shown(figure)} (${figure.row}${overlap(figure, ownFigure) ? '; about equal' : ''})`,
    )
    return [[title, String(callers), shown(ownFigure), named.join(', ')]]
  })
  return lines.length === 0 ? undefined : markdown(['', 'callers', HOLDFAST, 'best alternative'], lines)
}

const fastest = (figures: readonly Figure[]): Figure[] =>
  figures
    .filter(({ isAhead }) => isAhead !== undefined)
    .sort((a, b) => b.median - a.median)
    .slice(0, 1)

/** Figures whose ranges overlap cannot be ranked. */
function overlap(one: Figure, other: Figure): boolean {
  const [a, b] = [rangeOf(one), rangeOf(other)]
  return a.min <= b.max && b.min <= a.max
}

/** The baseline's ratio to itself is 1 in every round. */
const rangeOf = (figure: Figure): Pick<Figure, 'min' | 'max'> => (figure.unit === '/s' ? { min: 1, max: 1 } : figure)

/** The baseline's own rate is shown as the ratio 1. */
function shown({ median, unit }: Figure): string {
  return unit === '' ? `${digits(median)} ms` : `${ratio(unit === '/s' ? 1 : median)}×`
}
