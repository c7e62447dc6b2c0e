// The stored `pattern` of a schedule with a `Date` is text such as `once at 2030-06-01T09:00:00.000Z`. Monitoring reads
// the date back from that text, which every version of Holdfast writes.
import type { ProgressRecord } from './progress.js'

const DATE_PREFIX = 'once at '

export const describeDate = (dateMs: number): { pattern: string } => ({
  pattern: DATE_PREFIX + new Date(dateMs).toISOString(),
})

/** Returns undefined for any other kind of schedule. */
export function parseDescribedDate({ pattern = '' }: Pick<ProgressRecord, 'pattern'>): number | undefined {
  const dateMs = pattern.startsWith(DATE_PREFIX) ? Date.parse(pattern.slice(DATE_PREFIX.length)) : Number.NaN
  return Number.isNaN(dateMs) ? undefined : dateMs
}
