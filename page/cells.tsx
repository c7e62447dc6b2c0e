// How a schedule and a partitioned job are summed up, in the list and on their own page.

import { formatCount, formatRoughDuration } from '../src/tasks/health/format.js'
import type { RunStatus } from '../src/tasks/health/status.js'
import type { PartitionsView, ScheduleView } from '../src/ui/views.js'
import { escapeUnprintable, formatTimestamp } from './format.js'
import { ProcessLabel } from './frame.js'

const OWNERS_SHOWN = 4

export const OUTCOME_LABELS: Record<RunStatus['outcome'], string> = {
  running: 'running',
  ok: 'ok',
  failed: 'failed',
  interrupted: 'interrupted',
  'given-up': 'abandoned',
}

export const PatternText = ({ schedule: { pattern = '', timezone = '' } }: { schedule: ScheduleView }) => (
  <>
    <code>{escapeUnprintable(pattern)}</code> <span class="quiet">{escapeUnprintable(timezone)}</span>
  </>
)

export function LastRunText({ run, nowMs }: { run: RunStatus | undefined; nowMs: number }) {
  if (run === undefined) return <span class="quiet">none recorded</span>
  return (
    <>
      {formatTimestamp(run.startMs, nowMs)} <OutcomeTag run={run} />
    </>
  )
}

export function OutcomeTag({ run: { outcome, isShutdown } }: { run: RunStatus }) {
  const colour = outcome === 'ok' || outcome === 'running' ? 'is-good' : isShutdown ? '' : 'is-bad'
  return <span class={`tag ${colour}`}>{OUTCOME_LABELS[outcome]}</span>
}

export function formatRunDuration(run: RunStatus | undefined, nowMs: number): string {
  const ms = run?.outcome === 'running' ? nowMs - run.startMs : run?.durationMs
  return ms === undefined
    ? ''
    : ms < 1_000 && run?.outcome !== 'running'
      ? `${Math.round(ms)} ms`
      : formatRoughDuration(ms)
}

export function NextRunText({ schedule, nowMs }: { schedule: ScheduleView; nowMs: number }) {
  const { nextMs, pausedMs, requestedMs, retryMs, isRemoved, waitingRun } = schedule
  if (isRemoved) return <span class="tag">removed</span>
  const paused = pausedMs !== undefined && <span class="tag">paused since {formatTimestamp(pausedMs, nowMs)}</span>
  if (requestedMs !== undefined) {
    return (
      <>
        <span class="tag">{`${retryMs === undefined ? 'requested' : 'retry requested'} ${formatRoughDuration(nowMs - requestedMs)} ago`}</span>{' '}
        {paused}
        {waitingRun === 'request' && <div class="quiet">waiting for a concurrency slot</div>}
      </>
    )
  }
  if (paused) return paused
  if (nextMs === undefined) return <span class="quiet">unknown</span>
  return (
    <>
      <DueText dueMs={nextMs} schedule={schedule} nowMs={nowMs} />
      {waitingRun === 'restart' && <div class="quiet">restart waiting for a concurrency slot</div>}
    </>
  )
}

/** A time that has only just passed is `due`: the page may not have seen its run yet. */
export function DueText({ dueMs, schedule, nowMs }: { dueMs: number; schedule: ScheduleView; nowMs: number }) {
  const isPaused = schedule.pausedMs !== undefined
  if (nowMs - dueMs > 10_000 && !isPaused) {
    return (
      <>
        due since {formatTimestamp(dueMs, nowMs)}{' '}
        {schedule.mayWaitForPermit && <div class="quiet">waiting for a concurrency slot</div>}
      </>
    )
  }
  const wait = dueMs - nowMs >= 500 ? `in ${formatRoughDuration(dueMs - nowMs)}` : 'due'
  return (
    <>
      {formatTimestamp(dueMs, nowMs)} <span class="quiet">{isPaused ? 'paused' : wait}</span>
    </>
  )
}

/** This is text, because a bar of shares beside the timelines would look like successive owners. */
export function PartitionShares({ partitions: { owners, unowned } }: { partitions: PartitionsView }) {
  const more = owners.length - OWNERS_SHOWN
  return (
    <>
      {owners.slice(0, OWNERS_SHOWN).map(({ holder, partitions }) => (
        <div key={holder}>
          <ProcessLabel name={holder} /> <span class="quiet">owns {partitions.length}</span>
        </div>
      ))}
      {more > 0 && <div class="quiet">and {formatCount(more, 'more process', 'more processes')}</div>}
      {unowned.length > 0 && <div class="quiet">{unowned.length} without an owner</div>}
    </>
  )
}
