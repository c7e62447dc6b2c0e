// Finds the columns of a list that are ignored only because of their names. A name counts as misspelled if it is that of
// a known column without regard to case and `_`. Postgres, for example, turns an unquoted alias into lower case.
import { TIMING_COLUMNS } from '../columns.js'

type Column = 'id' | (typeof TIMING_COLUMNS)[number]
type Entry = Record<string, unknown>

export interface Misspelling {
  readonly wrong: string
  readonly right: Column
}

const simplified = (name: string): string => name.replaceAll('_', '').toLowerCase()

const SPELLINGS = new Map((['id', ...TIMING_COLUMNS] as const).map((column) => [simplified(column), column]))
/** The names that other schedulers use. Beside the right column, even a null one, they probably mean something else. */
const SYNONYMS = new Map<string, Column>([
  ['tz', 'timezone'],
  ['startat', 'startsAt'],
  ['startdate', 'startsAt'],
])

/** Returns each misspelled column that has a value in a row which would use it. */
export function findMisspelledColumns(listed: readonly unknown[]): Misspelling[] {
  const entries: Entry[] = listed.map(Object)
  return [...namesIn(entries)].flatMap((wrong) => {
    const synonymOf = SYNONYMS.get(simplified(wrong))
    const right = synonymOf ?? SPELLINGS.get(simplified(wrong))
    if (right === undefined || right === wrong) return []
    const hasRight = (entry: Entry): boolean => (synonymOf ? entry[right] !== undefined : isSet(entry, right))
    const isIgnored = entries.some((entry) => uses(entry, right) && !hasRight(entry) && isSet(entry, wrong))
    return isIgnored ? [{ wrong, right }] : []
  })
}

export const describeMisspelling = ({ wrong, right }: Misspelling): string =>
  `its list has the column ${wrong}, which is ignored because the name must be ${right}`

function uses(entry: Entry, column: Column): boolean {
  if (column === 'id' || column === 'cron') return true
  return isSet(entry, 'cron') === (column === 'timezone')
}

/** Includes inherited names, because the columns of an ORM's model can be getters of its class. */
function namesIn(entries: readonly Entry[]): Set<string> {
  const names = new Set<string>()
  const owners = new Set<object>(entries)
  for (const owner of owners) {
    for (const name of Object.getOwnPropertyNames(owner)) names.add(name)
    owners.add(Object.getPrototypeOf(owner) ?? owner)
  }
  return names
}

function isSet(entry: Entry, name: string): boolean {
  try {
    return (entry[name] ?? null) !== null
  } catch {
    return false // a getter that the schedule does not need must not fail the list
  }
}
