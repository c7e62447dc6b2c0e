// Formats the last and the next run of a schedule, for `ls` and `show`.
import type { ScheduleInfo } from '../../index.js'
import { roughDuration, shownName } from '../text.js'

/** The names of the values that `scheduleCells` returns. */
export const SCHEDULE_FIELDS = ['last run', 'outcome', 'started', 'took', 'ran on', 'next run'] as const

export function scheduleCells({ lastRun, nextRun }: ScheduleInfo): string[] {
  return [
    timeOf(lastRun?.scheduledFor),
    lastRun === undefined ? '-' : shownName(String(lastRun.outcome ?? 'running')),
    timeOf(lastRun?.startedAt),
    lastRun?.durationMs === undefined ? '-' : roughDuration(lastRun.durationMs),
    lastRun === undefined ? '-' : shownName(String(lastRun.holder)),
    timeOf(nextRun),
  ]
}

const timeOf = (date: Date | undefined): string => date?.toJSON()?.replace(/\.\d+Z$/, 'Z') ?? '-'
