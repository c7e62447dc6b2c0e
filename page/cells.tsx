// How a schedule and a partitioned job are summed up, in the list and on their own page.
import type { RunFacts } from '../src/tasks/health/facts.js'
import { counted, duration } from '../src/tasks/health/words.js'
import type { Partitions, Schedule } from '../src/ui/views.js'
import { moment, shown } from './format.js'
import { Process } from './frame.js'

const OWNERS_SHOWN = 4

export const OUTCOMES: Record<RunFacts['outcome'], string> = {
  running: 'running',
  ok: 'ok',
  failed: 'failed',
  interrupted: 'interrupted',
  'given-up': 'abandoned',
}

export const PatternText = ({ schedule: { pattern = '', timezone = '' } }: { schedule: Schedule }) => (
  <>
    <code>{shown(pattern)}</code> <span class="quiet">{shown(timezone)}</span>
  </>
)

export function LastRunText({ run, nowMs }: { run: RunFacts | undefined; nowMs: number }) {
  if (run === undefined) return <span class="quiet">none recorded</span>
  return (
    <>
      {moment(run.startMs, nowMs)} <Outcome run={run} />
    </>
  )
}

export function Outcome({ run: { outcome, isShutdown } }: { run: RunFacts }) {
  const colour = outcome === 'ok' || outcome === 'running' ? 'is-good' : isShutdown ? '' : 'is-bad'
  return <span class={`tag ${colour}`}>{OUTCOMES[outcome]}</span>
}

export function tookText(run: RunFacts | undefined, nowMs: number): string {
  const ms = run?.outcome === 'running' ? nowMs - run.startMs : run?.durationMs
  return ms === undefined ? '' : ms < 1_000 && run?.outcome !== 'running' ? `${Math.round(ms)} ms` : duration(ms)
}

export function NextRunText({ schedule, nowMs }: { schedule: Schedule; nowMs: number }) {
  const { nextMs, pausedMs, requestedMs, retryMs, isRemoved, waitingRun } = schedule
  if (isRemoved) return <span class="tag">removed</span>
  const paused = pausedMs !== undefined && <span class="tag">paused since {moment(pausedMs, nowMs)}</span>
  if (requestedMs !== undefined) {
    return (
      <>
        <span class="tag">{`${retryMs === undefined ? 'requested' : 'retry requested'} ${duration(nowMs - requestedMs)} ago`}</span>{' '}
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
export function DueText({ dueMs, schedule, nowMs }: { dueMs: number; schedule: Schedule; nowMs: number }) {
  const isPaused = schedule.pausedMs !== undefined
  if (nowMs - dueMs > 10_000 && !isPaused) {
    return (
      <>
        due since {moment(dueMs, nowMs)}{' '}
        {schedule.mayWaitForPermit && <div class="quiet">waiting for a concurrency slot</div>}
      </>
    )
  }
  const wait = dueMs - nowMs >= 500 ? `in ${duration(dueMs - nowMs)}` : 'due'
  return (
    <>
      {moment(dueMs, nowMs)} <span class="quiet">{isPaused ? 'paused' : wait}</span>
    </>
  )
}

/** This is text, because a bar of shares beside the timelines would look like successive owners. */
export function Shares({ partitions: { owners, unowned } }: { partitions: Partitions }) {
  const more = owners.length - OWNERS_SHOWN
  return (
    <>
      {owners.slice(0, OWNERS_SHOWN).map(({ holder, partitions }) => (
        <div key={holder}>
          <Process name={holder} /> <span class="quiet">owns {partitions.length}</span>
        </div>
      ))}
      {more > 0 && <div class="quiet">and {counted(more, 'more process', 'more processes')}</div>}
      {unowned.length > 0 && <div class="quiet">{unowned.length} without an owner</div>}
    </>
  )
}
