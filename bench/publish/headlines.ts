// The README's table: a few cells of the benchmarks page, with Holdfast beside its best alternative.
import { HOLDFAST, ONE, REQUESTS } from '../harness/benchmark.js'
import type { Figure, Result } from '../harness/result.js'
import { cell, markdown, rangeNote } from '../harness/table.js'
import { beats, opponentsOf } from '../harness/winner.js'

interface Headline {
  readonly title: string
  readonly callers: number
  readonly bench: string
  /** The title of the table, if it has one. */
  readonly table?: string
  /** A column of ratios, or of times in ms. */
  readonly column: string
  /** The row of an alternative that is shown even if another is better. */
  readonly also?: string
}

const one = (title: string, bench: string): Headline => ({ title, callers: ONE.inFlight, bench, column: ONE.title })
const served = (title: string): Headline => ({
  title,
  callers: REQUESTS.inFlight,
  bench: 'server',
  table: title,
  column: REQUESTS.title,
})

export const HEADLINES: readonly Headline[] = [
  one('A lock in Redis', 'redis'),
  served('A lock in Redis'),
  one('A lock in Postgres', 'postgres'),
  served('A lock in Postgres'),
  served('A cache hit in Redis'),
  {
    title: 'The wait for one Redis key (p99)',
    callers: 16,
    bench: 'redis-contention',
    column: 'p99 wait, ms',
    also: 'redis-semaphore',
  },
]

export const HEADLINE_BENCHES: readonly string[] = [...new Set(HEADLINES.map(({ bench }) => bench))]

/** Leaves out the rows that have no result. */
export function headlines(results: readonly Result[]): string | undefined {
  const rows = HEADLINES.flatMap(({ title, callers, bench, table, column, also }) => {
    const result = results.find((at) => at.bench === bench)
    const own = result?.figures.find((at) => at.table === table && at.column === column && at.row === HOLDFAST)
    if (result === undefined || own === undefined) return []
    const shown = (figure: Figure) => cell(figure, result, figure.unit || ' ms')
    const others = alternatives(own, result.figures, also).map((figure) => `${figure.row}: ${shown(figure)}`)
    return { line: [title, String(callers), shown(own), others.join('; ')], note: rangeNote(result.rounds) }
  })
  if (rows.length === 0) return undefined
  const notes = new Set(rows.map(({ note }) => note))
  const lines = rows.map(({ line }) => line)
  return `${markdown(['', 'callers', HOLDFAST, 'best alternative'], lines)}\n\n${[...notes].join(' ')}`
}

/** The alternative with the best median, and the one that decides the row's mark if that is another. */
function alternatives(own: Figure, figures: readonly Figure[], also: string | undefined): Figure[] {
  const all = opponentsOf(own, figures).sort((a, b) => (a.better === 'higher' ? -1 : 1) * (a.median - b.median))
  const deciding = all.find((other) => beats(other, own)) ?? all.find((other) => !beats(own, other))
  return all.filter((other, i) => i === 0 || other === deciding || other.row === also)
}
