// How a schedule and a partitioned job are summed up, in the list and on their own page.
import type { RunFacts } from '../src/tasks/health/facts.js'
import { duration } from '../src/tasks/health/words.js'
import type { Partitions, Schedule } from '../src/ui/views.js'
import { colourOf, moment, shown } from './format.js'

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
        {waitingRun === 'request' && <div class="quiet">waits for a permit</div>}
      </>
    )
  }
  if (paused) return paused
  if (nextMs === undefined) return <span class="quiet">not known</span>
  return (
    <>
      <DueText dueMs={nextMs} schedule={schedule} nowMs={nowMs} />
      {waitingRun === 'restart' && <div class="quiet">a restart waits for a permit</div>}
    </>
  )
}

/** A time that has only just passed is `due`: the page may not have seen its run yet. */
export function DueText({ dueMs, schedule, nowMs }: { dueMs: number; schedule: Schedule; nowMs: number }) {
  const isPaused = schedule.pausedMs !== undefined
  if (nowMs - dueMs > 10_000 && !isPaused) {
    return (
      <>
        due since {moment(dueMs, nowMs)} {schedule.mayWaitForPermit && <div class="quiet">waits for a permit</div>}
      </>
    )
  }
  const wait = dueMs - nowMs >= 500 ? `in ${duration(dueMs - nowMs)}` : 'due'
  return (
    <>
      {moment(dueMs, nowMs)} <span class="quiet">{isPaused ? 'held back' : wait}</span>
    </>
  )
}

export function Shares({ partitions: { owners, unowned } }: { partitions: Partitions }) {
  const text = owners.map(({ holder, partitions }) => `${shown(holder)} has ${partitions.length}`).join(', ')
  return (
    <div class="shares" role="img" aria-label={text || 'no owners'}>
      {owners.map(({ holder, partitions }) => (
        <span key={holder} class={colourOf(holder)} style={{ flexGrow: partitions.length }} title={shown(holder)}>
          {shown(holder).replace(/:\d+$/, '')} <b>{partitions.length}</b>
        </span>
      ))}
      {unowned.length > 0 && (
        <span class="is-unowned" style={{ flexGrow: unowned.length }}>
          no owner <b>{unowned.length}</b>
        </span>
      )}
    </div>
  )
}
