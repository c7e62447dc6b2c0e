// Checks what the `list` of `scheduleEach` has returned, and gives each row the name of its schedule.
import { InvalidArgumentError } from '../../../core/errors.js'
import type { CronSchedule } from '../times.js'
import type { EntryId, ScheduleEntry } from './types.js'

/** Each entry costs memory and polls in every process. docs/reference/benchmarks.md has the figures. */
export const ROWS_MAX = 20_000

export type Row = { readonly id: EntryId; readonly when: CronSchedule } | { readonly problem: string }

/** Returns the rows by the names of their schedules. Rows without an id are listed under the set's own name. */
export function rowsOf(set: string, listed: unknown): Map<string, Row> {
  if (!Array.isArray(listed))
    throw new InvalidArgumentError('list', listed, 'must return an array of { id, cron }, such as the rows of a query')
  if (listed.length > ROWS_MAX)
    throw new InvalidArgumentError('list', listed.length, `must return at most ${ROWS_MAX} entries`)
  const rows = new Map<string, Row>()
  for (const entry of listed) {
    const { id, cron, timezone } = Object(entry) as ScheduleEntry
    const name = ['string', 'number', 'bigint'].includes(typeof id) ? `${set}:${id}` : set
    // The order of the list can differ between processes, so none of the duplicates is preferred.
    const problem = problemOfId(id) ?? (rows.has(name) ? 'the list has its id more than once' : undefined)
    rows.set(name, problem === undefined ? { id, when: { cron, timezone: timezone ?? undefined } } : { problem })
  }
  return rows
}

/** A `#` would let an id name the records of another schedule. */
function problemOfId(id: unknown): string | undefined {
  if (typeof id === 'string' ? /^[^#]+$/.test(id) : typeof id === 'bigint' || Number.isSafeInteger(id)) return undefined
  return new InvalidArgumentError('id', id, 'must be an integer, or a non-empty string without #').message
}
