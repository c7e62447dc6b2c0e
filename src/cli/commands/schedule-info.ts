// Formats the runs of a schedule and the terms of an election, for `ls` and `show`.
import type { LastRun, RecordedRun } from '../../index.js'
import { findUnresolvedRuns } from '../../tasks/health/attempts.js'
import { formatRoughDuration } from '../../tasks/health/format.js'
import { inferRunAwaitingPermit, type WaitingRunKind } from '../../tasks/health/permit-waits.js'
import { detectProblems } from '../../tasks/health/problems.js'
import type { ScheduleStatus, TaskStatus, TermStatus } from '../../tasks/health/status.js'
import type { ScheduleInfoFields } from '../../tasks/inspect.js'
import { rerunCommand } from '../../tasks/schedule/rerun-command.js'
import { ON_TIME_TOLERANCE_MS } from '../../tasks/schedule/rules.js'
import { escapeName, escapeUnprintable, formatTable, REPEAT_CAUTION, roughDuration } from '../text.js'

/** The names of the values that `scheduleCells` returns. */
export const SCHEDULE_FIELDS = ['last run', 'outcome', 'started', 'took', 'ran on', 'next run'] as const

const PERMIT_WAITS: Readonly<Record<WaitingRunKind, string>> = {
  scheduled: '',
  request: ' for a concurrency slot',
  restart: '; a restart is waiting for a concurrency slot',
  attempt: '; the next attempt is waiting for a concurrency slot',
}

/** `task` has the facts that `fields` describe. */
export function scheduleCells(fields: ScheduleInfoFields, task: TaskStatus | undefined, nowMs: number): string[] {
  const waiting = task?.kind === 'schedule' ? inferRunAwaitingPermit(task, nowMs) : undefined
  return [...runCells(fields.schedule.lastRun), nextOf(fields, waiting, nowMs)]
}

function runCells(lastRun: LastRun | undefined): string[] {
  return [
    formatIsoTime(lastRun?.scheduledFor),
    lastRun === undefined ? '-' : escapeName(String(lastRun.outcome ?? 'running')),
    formatIsoTime(lastRun?.startedAt),
    lastRun?.durationMs === undefined ? '-' : roughDuration(lastRun.durationMs),
    lastRun === undefined ? '-' : escapeName(String(lastRun.holder)),
  ]
}

function nextOf(
  { schedule: { nextRun }, scheduleDetails: { pausedAt, requestedAt, retryFor } }: ScheduleInfoFields,
  waiting: WaitingRunKind | undefined,
  nowMs: number,
): string {
  const age = (date: Date): string => formatRoughDuration(nowMs - date.getTime())
  const isOverdue = nextRun !== undefined && nowMs - nextRun.getTime() > ON_TIME_TOLERANCE_MS
  const late = waiting === undefined ? ' (overdue)' : ' (waiting for a concurrency slot)'
  const next = pausedAt ? `paused for ${age(pausedAt)}` : `${formatIsoTime(nextRun)}${isOverdue ? late : ''}`
  const request = retryFor ? `a retry of ${formatIsoTime(retryFor)}` : 'a requested run'
  const text = requestedAt ? `${next}; ${request} has waited ${age(requestedAt)}` : next
  return waiting === undefined ? text : text + PERMIT_WAITS[waiting]
}

export function runsTable(runs: readonly RecordedRun[]): string {
  const rows = runs.map((run) => {
    const [time, ...cells] = runCells(run)
    return [
      `${time}${run.retry ? ' (retry)' : run.requested ? ' (requested)' : ''}${run.attempt ? ` (attempt ${run.attempt})` : ''}`,
      ...cells,
      escapeUnprintable(run.error ?? ''),
    ]
  })
  return formatTable(['RUN', 'OUTCOME', 'STARTED', 'TOOK', 'RAN ON', 'ERROR'], rows)
}

/** A paragraph with a command for a missed time, and for each listed time that has not succeeded. It can be empty. */
export function rerunAdvice(facts: ScheduleStatus, nowMs: number): string {
  // The time of a planned attempt runs again by itself.
  const plannedMs = facts.nextAttemptMs === undefined ? undefined : facts.runs[0]?.scheduledMs
  const failed = findUnresolvedRuns(facts.runs).filter(({ scheduledMs }) => scheduledMs !== plannedMs)
  const commands = new Set([
    ...detectProblems({ nowMs, tasks: [facts], locks: [] }).flatMap(({ command }) => command ?? []),
    ...failed.map(({ scheduledMs }) => rerunCommand(facts.key, scheduledMs)),
  ])
  if (commands.size === 0) return ''
  const caution = failed.length === 0 ? '' : `Caution: ${REPEAT_CAUTION}.\n`
  return `\nTo retry an unsuccessful run (one request at a time):\n  ${[...commands].join('\n  ')}\n${caution}`
}

export function termsTable(terms: readonly TermStatus[]): string {
  const rows = terms.map(({ holder, startMs, endMs, ending, error }) => [
    escapeName(holder),
    formatIsoTime(new Date(startMs)),
    endMs === undefined ? '-' : roughDuration(Math.max(0, endMs - startMs)),
    escapeName(ending ?? '-'),
    escapeUnprintable(error ?? ''),
  ])
  return formatTable(['LEADER', 'STARTED', 'LASTED', 'ENDED', 'ERROR'], rows)
}

export const formatIsoTime = (date: Date | undefined): string => date?.toJSON()?.replace(/\.\d+Z$/, 'Z') ?? '-'
