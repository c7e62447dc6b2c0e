// Stores results in bench/results, and regenerates the figures in the docs from them.
import { existsSync } from 'node:fs'
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { Result } from '../harness/result.js'
import { CHART_FILE, fillBlocks } from './blocks.js'
import { chart } from './chart.js'
import { COMPARISON_PAGE } from './comparison.js'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))
const RESULTS = 'bench/results'
export const PAGE = 'docs/reference/benchmarks.md'
/** Has the method, and the more detailed results. */
export const MAINTAINERS_PAGE = 'bench/README.md'

export async function publish(result: Result, root = ROOT): Promise<void> {
  await mkdir(join(root, RESULTS), { recursive: true })
  // Round to four decimals, and start a new line at each figure that begins with `row`.
  const json = JSON.stringify(result, (_, value) => (typeof value === 'number' ? Number(value.toFixed(4)) : value))
  await writeFile(join(root, RESULTS, `${result.bench}.json`), `${json.replaceAll('{"row"', '\n{"row"')}\n`)
  await rewriteDocs(root)
}

export async function rewriteDocs(root = ROOT): Promise<void> {
  for (const [path, text] of await rendered(root)) await writeFile(join(root, path), text)
}

/** Renders each generated file from the stored results. The map's keys are paths relative to the root. */
export async function rendered(root = ROOT): Promise<Map<string, string>> {
  const read = (...path: string[]) => readFile(join(root, ...path), 'utf8')
  const files = existsSync(join(root, RESULTS)) ? (await readdir(join(root, RESULTS))).sort() : []
  const results = await Promise.all(files.map(async (file) => JSON.parse(await read(RESULTS, file)) as Result))

  const texts = new Map<string, string>()
  const comparisonPage = await read(COMPARISON_PAGE)
  for (const path of [PAGE, MAINTAINERS_PAGE, 'README.md'])
    texts.set(path, fillBlocks(await read(path), results, comparisonPage))
  const svg = chart(results)
  if (svg !== undefined) texts.set(join(MAINTAINERS_PAGE, '..', CHART_FILE), svg)
  return texts
}
