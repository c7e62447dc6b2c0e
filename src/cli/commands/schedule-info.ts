// Formats the runs of a schedule and the terms of an election, for `ls` and `show`.
import type { LastRun, RecordedRun } from '../../index.js'
import { unsuccessfulOf } from '../../tasks/health/attempts.js'
import type { ScheduleFacts, TaskFacts, TermFacts } from '../../tasks/health/facts.js'
import { type WaitingRun, waitingRunOf } from '../../tasks/health/permit-waits.js'
import { problemsOf } from '../../tasks/health/problems.js'
import { duration } from '../../tasks/health/words.js'
import type { ScheduleFields } from '../../tasks/inspect.js'
import { rerunCommand } from '../../tasks/schedule/rerun-command.js'
import { ON_TIME_MS } from '../../tasks/schedule/rules.js'
import { printable, REPEAT_CAUTION, roughDuration, shownName, table } from '../text.js'

/** The names of the values that `scheduleCells` returns. */
export const SCHEDULE_FIELDS = ['last run', 'outcome', 'started', 'took', 'ran on', 'next run'] as const

const PERMIT_WAITS: Readonly<Record<WaitingRun, string>> = {
  scheduled: '',
  request: ' for a concurrency slot',
  restart: '; a restart is waiting for a concurrency slot',
  attempt: '; the next attempt is waiting for a concurrency slot',
}

/** `task` has the facts that `fields` describe. */
export function scheduleCells(fields: ScheduleFields, task: TaskFacts | undefined, nowMs: number): string[] {
  const waiting = task?.kind === 'schedule' ? waitingRunOf(task, nowMs) : undefined
  return [...runCells(fields.schedule.lastRun), nextOf(fields, waiting, nowMs)]
}

function runCells(lastRun: LastRun | undefined): string[] {
  return [
    timeOf(lastRun?.scheduledFor),
    lastRun === undefined ? '-' : shownName(String(lastRun.outcome ?? 'running')),
    timeOf(lastRun?.startedAt),
    lastRun?.durationMs === undefined ? '-' : roughDuration(lastRun.durationMs),
    lastRun === undefined ? '-' : shownName(String(lastRun.holder)),
  ]
}

function nextOf(
  { schedule: { nextRun }, scheduleDetails: { pausedAt, requestedAt, retryFor } }: ScheduleFields,
  waiting: WaitingRun | undefined,
  nowMs: number,
): string {
  const age = (date: Date): string => duration(nowMs - date.getTime())
  const isOverdue = nextRun !== undefined && nowMs - nextRun.getTime() > ON_TIME_MS
  const late = waiting === undefined ? ' (overdue)' : ' (waiting for a concurrency slot)'
  const next = pausedAt ? `paused for ${age(pausedAt)}` : `${timeOf(nextRun)}${isOverdue ? late : ''}`
  const request = retryFor ? `a retry of ${timeOf(retryFor)}` : 'a requested run'
  const text = requestedAt ? `${next}; ${request} has waited ${age(requestedAt)}` : next
  return waiting === undefined ? text : text + PERMIT_WAITS[waiting]
}

export function runsTable(runs: readonly RecordedRun[]): string {
  const rows = runs.map((run) => {
    const [time, ...cells] = runCells(run)
    return [
      `${time}${run.retry ? ' (retry)' : run.requested ? ' (requested)' : ''}${run.attempt ? ` (attempt ${run.attempt})` : ''}`,
      ...cells,
      printable(run.error ?? ''),
    ]
  })
  return table(['RUN', 'OUTCOME', 'STARTED', 'TOOK', 'RAN ON', 'ERROR'], rows)
}

/** A paragraph with a command for a missed time, and for each listed time that has not succeeded. It can be empty. */
export function rerunAdvice(facts: ScheduleFacts, nowMs: number): string {
  // The time of a planned attempt runs again by itself.
  const plannedMs = facts.nextAttemptMs === undefined ? undefined : facts.runs[0]?.scheduledMs
  const failed = unsuccessfulOf(facts.runs).filter(({ scheduledMs }) => scheduledMs !== plannedMs)
  const commands = new Set([
    ...problemsOf({ nowMs, tasks: [facts], locks: [] }).flatMap(({ command }) => command ?? []),
    ...failed.map(({ scheduledMs }) => rerunCommand(facts.key, scheduledMs)),
  ])
  if (commands.size === 0) return ''
  const caution = failed.length === 0 ? '' : `Caution: ${REPEAT_CAUTION}.\n`
  return `\nTo retry an unsuccessful run (one request at a time):\n  ${[...commands].join('\n  ')}\n${caution}`
}

export function termsTable(terms: readonly TermFacts[]): string {
  const rows = terms.map(({ holder, startMs, endMs, ending, error }) => [
    shownName(holder),
    timeOf(new Date(startMs)),
    endMs === undefined ? '-' : roughDuration(Math.max(0, endMs - startMs)),
    shownName(ending ?? '-'),
    printable(error ?? ''),
  ])
  return table(['LEADER', 'STARTED', 'LASTED', 'ENDED', 'ERROR'], rows)
}

export const timeOf = (date: Date | undefined): string => date?.toJSON()?.replace(/\.\d+Z$/, 'Z') ?? '-'
