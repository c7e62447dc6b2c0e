// Turns facts into problems, as a pure function. The page, the command and the metrics all call it.

import { rerunCommand } from '../schedule/rerun-command.js'
import { defersScheduledRuns, FAILURE_BACKOFF_MS_MAX, MISSED_AFTER_MS } from '../schedule/rules.js'
import { findUnresolvedRuns, latestAttemptPerTime } from './attempts.js'
import { describeStuckKey, formatCount, formatRoughDuration } from './format.js'
import { PROBLEM_NAMES, type Problem, type ProblemName } from './problem-names.js'
import type {
  ElectionStatus,
  HealthSnapshot,
  LockStatus,
  PartitionGroupStatus,
  RunStatus,
  ScheduleSetStatus,
  ScheduleStatus,
  TaskStatus,
} from './status.js'
import { HISTORY_ENTRIES_MAX } from './stored-text.js'

export interface ProblemThresholds {
  /** A key is stuck if it has had no new holder for this long, and a caller waits. */
  readonly stuckMs: number
  /** How long an election or a partition may be without a working holder. */
  readonly noLeaderMs: number
  /** How late a scheduled run must be to count as missed. */
  readonly missedMs: number
}

/** A minute leaves time for a deploy that stops the only process before it starts the next. */
export const DEFAULT_THRESHOLDS: ProblemThresholds = { stuckMs: 300_000, noLeaderMs: 60_000, missedMs: MISSED_AFTER_MS }

const CHANGES_MAX = 5
const CHANGES_WINDOW_MS = 900_000
/** A run that a shutdown interrupted is a problem only if no other run starts within this time. */
const RESTART_MS = 300_000
/** A process that read the records just before a pause can still start the run that is due then. */
const PAUSE_RACE_MS = 5_000
/** A request never expires, so a forgotten one would start a run days later, whenever a worker comes up. */
const REQUEST_WAIT_MS = 3_600_000
/** While a set's permits are in use, its due runs are waiting. This limit shows runs that hang with all permits. */
const PERMIT_WAIT_MS = 3_600_000

/** The detail of a problem with one run. `time` is its scheduled time, unless that time is running again. */
interface AboutRun {
  readonly detail: string
  readonly time: number | undefined
}

type Found = Partial<Record<ProblemName, string | AboutRun | undefined>>

/** Returns the problems, most urgent first. `prefix` is that of the client that has read the facts. */
export function detectProblems(
  facts: HealthSnapshot,
  thresholds: ProblemThresholds = DEFAULT_THRESHOLDS,
  prefix = '',
): Problem[] {
  const { storeError, nowMs, tasks, locks, sets = [] } = facts
  if (storeError !== undefined) return [{ name: 'Store down', key: '', detail: storeError }]
  const all = [...tasks, ...locks, ...sets].map((each) => ({ key: each.key, found: check(each, nowMs, thresholds) }))
  return PROBLEM_NAMES.flatMap((name) =>
    all.flatMap(({ key, found: { [name]: finding } }): Problem[] => {
      if (finding === undefined) return []
      if (typeof finding === 'string') return [{ name, key, detail: finding }]
      const { detail, time } = finding
      return [{ name, key, detail, ...(time !== undefined && { command: rerunCommand(prefix + key, time) }) }]
    }),
  )
}

function check(
  facts: TaskStatus | LockStatus | ScheduleSetStatus,
  nowMs: number,
  thresholds: ProblemThresholds,
): Found {
  const { late } = facts
  const found: Found = {
    'Renewals late':
      late &&
      `${late.holder} has not renewed for ${formatRoughDuration(late.unrenewedMs)}. Its TTL is ${formatRoughDuration(late.ttlMs)}.`,
  }
  switch (facts.kind) {
    case 'lease':
      return { ...found, 'Key stuck': keyStuck(facts, thresholds) }
    case 'set':
      return { 'List broken': facts.problem }
    case 'partition':
      return { ...found, 'No owner': noOwner(facts, nowMs, thresholds) }
    case 'leader': {
      const vacancy = noLeader(facts, nowMs, thresholds)
      if (vacancy !== undefined) return { 'No leader': vacancy }
      return { ...found, 'Leader keeps changing': keepsChanging(facts, nowMs) }
    }
    case 'schedule': {
      if (facts.isRemoved) return { 'Run missed': removedRunHangs(facts, nowMs) }
      const missedMs = Math.max(thresholds.missedMs, facts.mayWaitForPermit ? PERMIT_WAIT_MS : 0)
      const failure = isBeingRetried(facts, nowMs, missedMs) ? undefined : runFailed(facts)
      const failed = { ...found, 'Run failed': failure ?? runCutOff(facts, nowMs) }
      const waits = requestWaits(facts, nowMs)
      if (facts.pausedMs === undefined) return { ...failed, 'Run missed': waits ?? runMissed(facts, nowMs, missedMs) }
      const ignored = pauseIgnored(facts, facts.pausedMs)
      return { ...(ignored !== undefined && failed), 'Run missed': waits, 'Pause ignored': ignored }
    }
  }
}

const withError = (sentence: string, error: string | undefined): string =>
  error === undefined ? `${sentence}.` : `${sentence}: ${error}`

function keyStuck({ holder, heldMs, waiters }: LockStatus, { stuckMs }: ProblemThresholds): string | undefined {
  if (waiters === 0 || heldMs < stuckMs) return undefined
  return describeStuckKey(holder, heldMs, waiters)
}

function noLeader(
  { vacancy, terms }: ElectionStatus,
  nowMs: number,
  { noLeaderMs }: ProblemThresholds,
): string | undefined {
  if (vacancy === undefined) return undefined
  const { sinceMs } = vacancy
  if (sinceMs !== undefined && nowMs - sinceMs < noLeaderMs) return undefined
  const start = sinceMs === undefined ? 'No leader.' : `No leader for ${formatRoughDuration(nowMs - sinceMs)}.`
  return `${start} ${lastEnding(terms)}`.trimEnd()
}

const ENDINGS = {
  stopped: 'was stopped',
  returned: 'returned',
  failed: 'failed',
  revoked: 'was revoked',
  lost: 'lost its lease',
  died: 'stopped renewing',
}

function lastEnding(terms: ElectionStatus['terms']): string {
  const term = terms.find(({ ending }) => ending !== undefined)
  if (term?.ending === undefined) return ''
  return withError(`The last leader, ${term.holder}, ${ENDINGS[term.ending]}`, term.error)
}

/** A deploy stops leader after leader, so terms that ended with `stop` or `close` are not counted. */
function keepsChanging({ terms }: ElectionStatus, nowMs: number): string | undefined {
  const ended = terms.filter(
    ({ ending, endMs = nowMs }) => ending !== undefined && ending !== 'stopped' && nowMs - endMs <= CHANGES_WINDOW_MS,
  )
  if (ended.length <= CHANGES_MAX) return undefined
  return `At least ${ended.length} changes in the last ${formatRoughDuration(CHANGES_WINDOW_MS)}. ${lastEnding(ended)}`
}

function noOwner(facts: PartitionGroupStatus, nowMs: number, { noLeaderMs }: ProblemThresholds): string | undefined {
  const { count, members, changedMs, unowned } = facts
  const overdue = unowned.filter(({ sinceMs = changedMs }) => nowMs - sinceMs >= noLeaderMs)
  if (overdue.length === 0) return undefined
  const share = `${unowned.length} of ${formatCount(count, 'partition')}`
  const failing = overdue.find(({ sinceMs }) => sinceMs !== undefined)
  if (failing?.sinceMs === undefined)
    return `No owner: ${share}.${members === 0 ? ' No process is running these partitions.' : ''}`
  const failure = withError(`Partition ${failing.partition} failed on ${failing.holder}`, failing.error)
  return `No owner for ${formatRoughDuration(nowMs - failing.sinceMs)}: ${share}. ${failure}`
}

/** The runs, without the times that an operator has made up for while a later time was already recorded. */
function withoutCatchUps(runs: readonly RunStatus[]): RunStatus[] {
  const latestMs = Math.max(...runs.map(({ scheduledMs }) => scheduledMs))
  const caughtUp = latestAttemptPerTime(runs)
    .filter(({ isRequested, outcome, scheduledMs }) => isRequested && outcome === 'ok' && scheduledMs < latestMs)
    .map(({ scheduledMs }) => scheduledMs)
  return runs.filter(({ scheduledMs }) => !caughtUp.includes(scheduledMs))
}

/**
 * Whether the only failure belongs to a series of attempts that goes on. After an earlier failure the problem stays, or
 * the alert of a broken job would clear at each scheduled time.
 */
function isBeingRetried(facts: ScheduleStatus, nowMs: number, missedMs: number): boolean {
  const { runs, failuresInARow, nextAttemptMs, willRestart, resumedMs = 0 } = facts
  const [last] = runs
  if (last === undefined || failuresInARow > 1) return false
  const isInSeries = last.attempt !== undefined
  if (last.outcome === 'running') return isInSeries
  const dueMs = isInSeries && willRestart ? last.startMs + (last.durationMs ?? 0) : nextAttemptMs
  return dueMs !== undefined && nowMs - Math.max(dueMs, resumedMs) < missedMs
}

function runFailed({ runs, failuresInARow }: ScheduleStatus): AboutRun | undefined {
  if (failuresInARow === 0) return undefined
  const run = withoutCatchUps(runs).find(
    ({ outcome, isShutdown }) => !['running', 'ok'].includes(outcome) && !isShutdown,
  )
  const start = failuresInARow > 1 ? `${failuresInARow} runs in a row have failed. The last` : 'The last run'
  const times = findUnresolvedRuns(runs).map(({ scheduledMs }) => scheduledMs)
  if (run === undefined) return { detail: `${start} failed.`, time: times[0] }
  const what =
    run.outcome === 'given-up' ? 'was abandoned' : run.outcome === 'interrupted' ? 'was interrupted' : 'failed'
  const time = times.find((each) => each === run.scheduledMs)
  return { detail: withError(`${start} ${what} on ${run.holder}`, run.error), time }
}

/** Shutdowns are no failures, unless they keep the job from finishing. */
function runCutOff(facts: ScheduleStatus, nowMs: number): AboutRun | undefined {
  const { runs, shutdowns, willRestart, mayWaitForPermit } = facts
  // Holdfast 1.0.0 stores no count, but keeps every start in the history.
  const listed = runs.every(({ outcome, isShutdown }) => isShutdown || outcome === 'running') ? runs.length : 0
  if (Math.max(listed, shutdowns + Number(runs[0]?.outcome === 'running')) >= HISTORY_ENTRIES_MAX) {
    const detail = `None of the last ${HISTORY_ENTRIES_MAX} runs has finished, because shutdowns keep interrupting them.`
    return { detail, time: findUnresolvedRuns(runs)[0]?.scheduledMs }
  }
  const [last] = withoutCatchUps(runs)
  const restartMs = willRestart && mayWaitForPermit ? PERMIT_WAIT_MS : RESTART_MS
  if (!last?.isShutdown || nowMs - last.startMs - (last.durationMs ?? 0) < restartMs) return undefined
  const detail = `The last run was interrupted by a shutdown of ${last.holder}, and no later run has started.`
  return { detail, time: last.scheduledMs }
}

function pauseIgnored({ runs: [last] }: ScheduleStatus, pausedMs: number): string | undefined {
  if (last === undefined || last.isRequested || last.scheduledMs <= pausedMs + PAUSE_RACE_MS) return undefined
  return `${last.holder} started a run during the pause. Upgrade it if it uses Holdfast 0.3.0 or older, or check its permission to read the paused state.`
}

/** A request also waits for a run that is in progress. That time does not count. */
function requestWaits({ requestedMs, runs: [last] }: ScheduleStatus, nowMs: number): string | undefined {
  if (requestedMs === undefined || last?.outcome === 'running') return undefined
  const waitedMs = nowMs - Math.max(requestedMs, last === undefined ? 0 : last.startMs + (last.durationMs ?? 0))
  return waitedMs < REQUEST_WAIT_MS
    ? undefined
    : `A requested run has waited ${formatRoughDuration(waitedMs)} for a worker.`
}

/** A removed entry keeps its records and its permit until its run ends. Its later times are not worth a command. */
function removedRunHangs({ nextMs, runs: [last] }: ScheduleStatus, nowMs: number): string | undefined {
  if (last?.outcome !== 'running' || nextMs === undefined || nowMs - nextMs < PERMIT_WAIT_MS) return undefined
  return `The schedule was removed, but its run is still in progress on ${last.holder} after ${formatRoughDuration(nowMs - last.startMs)}.`
}

function runMissed(facts: ScheduleStatus, nowMs: number, missedMs: number): string | AboutRun | undefined {
  const { nextMs, resumedMs = Number.NEGATIVE_INFINITY, failuresInARow, runs } = facts
  if (nextMs === undefined) return undefined
  const running = runs[0]?.outcome === 'running' ? runs[0] : undefined
  const lateMs = nowMs - Math.max(nextMs, resumedMs)
  if (lateMs < missedMs + (failuresInARow > 0 && running === undefined ? FAILURE_BACKOFF_MS_MAX : 0)) return undefined
  const due = `A run was due ${formatRoughDuration(lateMs)} ago`
  // Only a time that passes during a scheduled run is skipped. A worker may still start any other time by itself, and
  // the command would then run that time twice.
  if (running !== undefined) {
    const detail = `${due}, but the previous run is still in progress on ${running.holder}.`
    return defersScheduledRuns({ requested: running.isRequested, attempt: running.attempt })
      ? detail
      : { detail, time: nextMs }
  }
  // The stored next time fell into a pause. A live process replaces it within seconds of the resume.
  if (nextMs <= resumedMs)
    return `The schedule was resumed ${formatRoughDuration(lateMs)} ago, and no process has picked it up.`
  if (facts.mayWaitForPermit)
    return `${due}, and is still waiting for a concurrency slot. Look for hung runs, or raise the limit.`
  return `${due}, and no process has started it.`
}
