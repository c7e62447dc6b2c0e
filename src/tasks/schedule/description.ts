// Describes a schedule for its stored record, so that the page and the command can show it.
import { shortened } from '../health/stored-text.js'
import { type CronObject, isCron, type ParsedCron, splitCron } from './cron.js'
import type { Progress } from './progress.js'
import type { Schedule } from './times.js'

export type Description = Pick<Progress, 'pattern' | 'timezone'>

const TEXT_BYTES_MAX = 120
const UNITS = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1_000, ms: 1 }

/** `when` must be valid. The result is empty for an application's own timetable. */
export function descriptionOf(when: Schedule): Description {
  if (typeof when === 'number') return describeInterval(when, 0)
  const cron: CronObject & Partial<ParsedCron> = isCron(when) ? splitCron(when) : when
  const { pattern = cron.getPattern?.(), timezone = cron.options?.timezone } = cron
  return {
    ...(typeof pattern === 'string' && { pattern: shortened(pattern, TEXT_BYTES_MAX) }),
    ...(typeof timezone === 'string' && { timezone: shortened(timezone, TEXT_BYTES_MAX) }),
  }
}

export function describeInterval(everyMs: number, startMs: number): Description {
  const [unit, ms] = Object.entries(UNITS).find(([, unitMs]) => everyMs % unitMs === 0) ?? ['ms', 1]
  const from = startMs === 0 ? '' : ` from ${new Date(startMs).toISOString()}`
  return { pattern: `every ${everyMs / ms} ${unit}${from}` }
}
