// The generated parts of a page. Each stands between `<!--bench:NAME-->` and `<!--/bench-->`.
import { HOLDFAST } from '../harness/benchmark.js'
import type { Figure, Result } from '../harness/result.js'
import { markdown, ratio, table } from '../harness/table.js'
import { CHART_TITLE, chart } from './chart.js'
import { comparison } from './comparison.js'

export const CHART_FILE = 'benchmarks.svg'
const BLOCK = /(<!--bench:([a-z-]+)-->\n)[\s\S]*?(<!--\/bench-->)/g
const NO_RESULT = 'Not measured.'
const IN_FLIGHT = ' in flight'

/** The README's rows, by the names of their benchmarks. */
const HEADLINES = {
  'redis-distant': 'A lock in Redis, 1 ms away',
  redis: 'A lock in Redis',
  'redis-cluster': 'A lock in a Redis Cluster',
  postgres: 'A lock in Postgres',
  'cache-redis': 'A cache hit in Redis',
}

export const blockNames = (text: string): string[] => [...text.matchAll(BLOCK)].map(([, , name = '']) => name)

export function fillBlocks(text: string, results: readonly Result[], comparisonPage: string): string {
  const fill = (name: string) => (name === 'comparison' ? comparison(comparisonPage) : block(name, results))
  return text.replace(BLOCK, (_, start, name, end) => `${start}\n${fill(name) ?? NO_RESULT}\n\n${end}`)
}

function block(name: string, results: readonly Result[]): string | undefined {
  if (name === 'chart') return chart(results) && `![${CHART_TITLE}](${CHART_FILE})`
  if (name === 'machine') return machines(results)
  if (name === 'headlines') return headlines(results)
  const result = results.find(({ bench }) => bench === name)
  return result && table(result)
}

/** The date and hardware of most results, and of each exception. */
function machines(results: readonly Result[]): string | undefined {
  const benchesAt = new Map<string, string[]>()
  for (const { bench, when, machine } of results) {
    const { cores, cpu, memory, os, node } = machine
    const place = `${when.slice(0, 10)}, with ${cores} cores (${cpu}), ${Math.round(memory / 2 ** 30)} GiB, ${os} and Node ${node}`
    benchesAt.set(place, [...(benchesAt.get(place) ?? []), `\`${bench}\``])
  }
  const [most, ...others] = [...benchesAt].sort(([, a], [, b]) => b.length - a.length)
  const exceptions = others.map(([place, benches]) => ` ${benches.join(', ')}: on ${place}.`)
  return most && `Measured on ${most[0]}.${exceptions.join('')}`
}

function headlines(results: readonly Result[]): string | undefined {
  const lines = Object.entries(HEADLINES).flatMap(([name, title]) => {
    const figures = results.find(({ bench }) => bench === name)?.figures ?? []
    const columns = [...new Set(figures.map(({ column }) => column))].filter((column) => column.endsWith(IN_FLIGHT))
    return columns.map((column, i) => [
      i === 0 ? title : '',
      column.replace(IN_FLIGHT, ''),
      ...ownAndBest(figures.filter((figure) => figure.column === column)),
    ])
  })
  return lines.length === 0 ? undefined : markdown(['', 'concurrent callers', HOLDFAST, 'best alternative'], lines)
}

function ownAndBest(figures: readonly Figure[]): string[] {
  const own = figures.find(({ row }) => row === HOLDFAST)
  const [best] = figures.filter(({ isAhead }) => isAhead !== undefined).sort((a, b) => b.median - a.median)
  return [own ? `${ratio(own.median)}×` : '', best ? `${ratio(best.median)}× (${best.row})` : '']
}
