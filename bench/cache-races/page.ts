// The format of results.json, and its table for the comparison page.
import { markdownTable, summarizeRuns } from '../torture/page.js'
import type { Setup } from './library.js'

export interface RaceResults {
  /** A sentence with the date, the versions and the hardware. */
  readonly environment: string
  /** The titles of the races. */
  readonly races: readonly string[]
  readonly rows: readonly {
    /** The library's public name and its version. */
    readonly label: string
    readonly level: Setup['level']
    /** For each run, the result of each race. */
    readonly runs: readonly (readonly string[])[]
  }[]
}

const capitalize = (text: string) => text.replace(/^./, (letter) => letter.toUpperCase())
const formatResult = (result = 'not run') => (result === 'old' ? '**old**' : result)

export function renderRaces({ environment, races, rows }: RaceResults): string {
  const table = markdownTable(
    ['Library', 'Entries in', ...races.map(capitalize)],
    rows.map(({ label, level, runs }) => [
      label,
      level === 'redis' ? 'Redis' : level,
      ...races.map((_, race) => summarizeRuns(runs.map((run) => formatResult(run[race])))),
    ]),
  )
  return `${table}\n\n${environment} Each race ran ${rows[0]?.runs.length} times.`
}
