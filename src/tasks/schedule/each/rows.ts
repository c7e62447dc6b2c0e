// Checks what the `list` of `scheduleEach` has returned, and gives each row the name of its schedule.
import { InvalidArgumentError } from '../../../core/errors.js'
import { cronFromColumns, TIMING_COLUMNS, type TimingColumns, validDateToMs } from '../columns.js'
import { describeMisspelling, findMisspelledColumns } from './misspellings.js'
import type { EntryId, IntervalEntry } from './types.js'

/** Each entry costs memory and polls in every process. docs/reference/benchmarks.md has the figures. */
export const ROWS_MAX = 20_000

export type ParsedRow = { readonly id: EntryId; readonly when: TimingColumns } | { readonly problem: string }

/** Returns the rows by the names of their schedules. Rows without an id are listed under the set's own name. */
export function parseListRows(set: string, listed: unknown): Map<string, ParsedRow> {
  if (!Array.isArray(listed))
    throw new InvalidArgumentError('list', listed, 'must return an array of { id, cron }, such as the rows of a query')
  if (listed.length > ROWS_MAX)
    throw new InvalidArgumentError('list', listed.length, `must return at most ${ROWS_MAX} entries`)
  const rows = new Map<string, ParsedRow>()
  for (const entry of listed) {
    const { id } = Object(entry) as IntervalEntry
    const name = ['string', 'number', 'bigint'].includes(typeof id) ? `${set}:${id}` : set
    // The order of the list can differ between processes, so none of the duplicates is preferred.
    const problem =
      problemOfId(id) ?? (rows.has(name) ? 'the list has its id more than once' : problemOfMisspelledTimes(entry))
    rows.set(name, problem === undefined ? { id, when: usedColumnsOf(entry) } : { problem })
  }
  return rows
}

/** Copies the start, because the application may edit its `Date` in place. */
function usedColumnsOf(entry: TimingColumns): TimingColumns {
  const pattern = cronFromColumns(entry)
  if (pattern !== undefined) return pattern
  const { cron, everyMs, startsAt } = entry
  const startMs = validDateToMs(startsAt)
  return { cron, everyMs, startsAt: startMs === undefined ? startsAt : new Date(startMs) }
}

/** Whether a row is unchanged since the previous read. */
export function isSameRow(before: ParsedRow | undefined, row: ParsedRow): boolean {
  if (before === undefined) return false
  if ('problem' in before || 'problem' in row) return 'problem' in before && 'problem' in row
  return before.id === row.id && TIMING_COLUMNS.every((name) => isEqual(before.when[name], row.when[name]))
}

function isEqual(a: unknown, b: unknown): boolean {
  // Treat any two objects as equal, so that an invalid row is reported only once. Valid dates are compared by their time.
  if (Object(a) === a && Object(b) === b) return validDateToMs(a) === validDateToMs(b)
  return Object.is(a ?? null, b ?? null)
}

/** Without this, the error for a row with `every_ms` would say that `cron` is missing. */
function problemOfMisspelledTimes(entry: TimingColumns): string | undefined {
  if ((entry.cron ?? entry.everyMs ?? null) !== null) return undefined
  const found = findMisspelledColumns([entry]).find(({ right }) => right === 'cron' || right === 'everyMs')
  return found && describeMisspelling(found)
}

/** A `#` would let an id name the records of another schedule. */
function problemOfId(id: unknown): string | undefined {
  if (typeof id === 'string' ? /^[^#]+$/.test(id) : typeof id === 'bigint' || Number.isSafeInteger(id)) return undefined
  return new InvalidArgumentError('id', id, 'must be an integer, or a non-empty string without #').message
}
