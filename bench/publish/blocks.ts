// The generated parts of a page. Each stands between `<!--bench:NAME-->` and `<!--/bench-->`.
import type { Result } from '../harness/result.js'
import { table } from '../harness/table.js'
import { CHART_TITLE, chart } from './chart.js'
import { comparison } from './comparison.js'
import { headlines } from './headlines.js'

export const CHART_FILE = 'benchmarks.svg'
const BLOCK = /(<!--bench:([a-z-]+)-->\n)[\s\S]*?(<!--\/bench-->)/g
const NO_RESULT = 'Not measured.'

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
