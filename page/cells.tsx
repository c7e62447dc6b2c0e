// How a schedule and a partitioned job are summed up, in the list and on their own page.
import type { LastRun, Partitions, Schedule } from '../src/ui/views.js'
import { duration } from '../src/ui/words.js'
import { colourOf, moment, shown } from './format.js'

const OUTCOMES: Record<LastRun['outcome'], string> = {
  running: 'running',
  ok: 'ok',
  failed: 'failed',
  interrupted: 'cut off',
  'given-up': 'given up',
}

export function LastRunText({ run, nowMs }: { run: LastRun | undefined; nowMs: number }) {
  if (run === undefined) return <span class="quiet">none recorded</span>
  const isGood = run.outcome === 'ok' || run.outcome === 'running'
  return (
    <>
      {moment(run.startMs, nowMs)} <span class={isGood ? 'tag is-good' : 'tag is-bad'}>{OUTCOMES[run.outcome]}</span>
    </>
  )
}

export function tookText(run: LastRun | undefined, nowMs: number): string {
  const ms = run?.outcome === 'running' ? nowMs - run.startMs : run?.durationMs
  return ms === undefined ? '' : ms < 1_000 && run?.outcome !== 'running' ? `${Math.round(ms)} ms` : duration(ms)
}

/** A time that has only just passed is `due`: the page may not have seen its run yet. */
export function NextRunText({ schedule: { nextMs }, nowMs }: { schedule: Schedule; nowMs: number }) {
  if (nextMs === undefined) return <span class="quiet">not known</span>
  if (nowMs - nextMs > 10_000) return <span class="warning">missed: {moment(nextMs, nowMs)}</span>
  return (
    <>
      {moment(nextMs, nowMs)}{' '}
      <span class="quiet">{nextMs - nowMs >= 500 ? `in ${duration(nextMs - nowMs)}` : 'due'}</span>
    </>
  )
}

export function Shares({ partitions: { owners, moving } }: { partitions: Partitions }) {
  const text = owners.map(({ holder, partitions }) => `${shown(holder)} has ${partitions.length}`).join(', ')
  return (
    <div class="shares" role="img" aria-label={text || 'no owners'}>
      {owners.map(({ holder, partitions }) => (
        <span key={holder} class={colourOf(holder)} style={{ flexGrow: partitions.length }} title={shown(holder)}>
          {shown(holder).replace(/:\d+$/, '')} <b>{partitions.length}</b>
        </span>
      ))}
      {moving.length > 0 && (
        <span class="is-moving" style={{ flexGrow: moving.length }}>
          moving <b>{moving.length}</b>
        </span>
      )}
    </div>
  )
}
