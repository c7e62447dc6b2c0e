// Writes the last lines of `npm test`: slow files, tests that could not run, failures, times and the counts.
import type { Summary } from '../../test/runner/summary.js'
import { howToGet } from './install.js'

const ERRORS_MAX = 8
const ERROR_LENGTH_MAX = 800

interface LastLinesOptions {
  readonly stepSeconds?: ReadonlyMap<string, number>
  /** Tells the user which tests this run left out. */
  readonly advice?: string | undefined
}

/** With CI set, a test that could not run counts as failed. */
export function lastLines(
  summary: Summary,
  isCi: boolean,
  { stepSeconds, advice }: LastLinesOptions = {},
): { text: string; ok: boolean } {
  const { passed, failed, errors, unmet, seconds } = summary
  const lines: string[] = []
  const slowest = Object.entries(seconds).sort(([, a], [, b]) => b - a)
  if (slowest.length > 0) lines.push('', 'The slowest files, in seconds:')
  for (const [file, time] of slowest.slice(0, 15)) lines.push(`${time.toFixed(1).padStart(7)}  ${file}`)

  for (const name of new Set(unmet.map(({ missing }) => missing))) {
    const files = unmet.filter(({ missing }) => missing === name).map(({ file }) => file)
    const distinct = [...new Set(files)].sort()
    lines.push('', `${files.length} ${isCi ? 'failed, since CI is set,' : 'skipped'} for lack of ${name}, in:`)
    lines.push(...distinct.map((file) => `  ${file}`))
    lines.push(`  to run them: ${howToGet(name)}`)
  }

  // CI services often keep only the end of a long log.
  for (const error of errors.slice(0, ERRORS_MAX)) lines.push('', error.slice(0, ERROR_LENGTH_MAX).trimEnd())
  if (failed.length > 0) lines.push('', 'Failed:', ...[...new Set(failed)].map((file) => `  ${file}`))

  if (stepSeconds !== undefined) lines.push('', 'The steps, in seconds. Some run side by side:')
  for (const [name, time] of stepSeconds ?? []) lines.push(`${time.toFixed(0).padStart(7)}  ${name}`)
  if (advice !== undefined) lines.push('', advice)

  const failures = failed.length + (isCi ? unmet.length : 0)
  const skips = !isCi && unmet.length > 0 ? `, ${unmet.length} skipped` : ''
  lines.push('', `${passed} passed, ${failures} failed${skips}`)
  return { text: lines.join('\n'), ok: failures === 0 }
}
