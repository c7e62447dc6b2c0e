// Bars that show which process held a key when. Screen readers skip them, because a table says the same.
import type { PollStatus, Term } from '../src/ui/views.js'
import { OUTCOME_LABELS } from './cells.js'
import { escapeUnprintable, formatTimeOfDay, processColourClass } from './format.js'
import { ProcessLabel } from './frame.js'

const LANES_MAX = 5
const PROCESSES_MAX = 20
const TICKS = 6
/** Partitions that a process gets or loses within this time have moved together. */
const TOGETHER_MS = 1_500

export interface TimeRange {
  readonly nowMs: number
  readonly rangeMs: number
  /** The page knows nothing of the time before, except how long the first holders had held their keys. */
  readonly sinceMs: number
  /** The page knows nothing of the time after. It is `nowMs`, unless the polls fail or lag behind. */
  readonly untilMs: number
}

const CURRENT_MS = 5_000

/** False if the polls fail or lag behind. */
export const isDataFresh = ({ sinceMs, polledMs = sinceMs, error }: PollStatus, nowMs: number): boolean =>
  error === undefined && nowMs - polledMs < CURRENT_MS

export function buildTimeRange(status: PollStatus, nowMs: number, rangeMs: number): TimeRange {
  const { sinceMs, polledMs = sinceMs } = status
  return { nowMs, rangeMs, sinceMs, untilMs: isDataFresh(status, nowMs) ? nowMs : polledMs }
}

const percent = ({ nowMs, rangeMs }: TimeRange, ms: number): number =>
  Math.min(100, Math.max(0, 100 - (100 * (nowMs - ms)) / rangeMs))

export interface TermGroup extends Term {
  /** Sorted. Empty unless the terms are of partitions. */
  readonly partitions: number[]
}

/** Joins the terms of partitions that one process got together and lost together. `terms` is sorted by start. */
export function groupPartitionTerms(terms: readonly Term[]): TermGroup[] {
  const groups: TermGroup[] = []
  for (const term of terms) {
    const { holder, partition, startMs, end } = term
    const isTogether = (group: Term): boolean =>
      startMs - group.startMs < TOGETHER_MS &&
      group.holder === holder &&
      group.end?.how === end?.how &&
      Math.abs((group.end?.atMs ?? 0) - (end?.atMs ?? 0)) < TOGETHER_MS
    if (partition === undefined) groups.push({ ...term, partitions: [] })
    else if (groups.find(isTogether)?.partitions.push(partition) === undefined)
      groups.push({ ...term, partitions: [partition] })
  }
  for (const { partitions } of groups) partitions.sort((a, b) => a - b)
  return groups
}

/** Terms that overlap get separate lanes. */
export function Track({ terms, range }: { terms: readonly Term[]; range: TimeRange }) {
  const laneEnds: number[] = []
  const bars = terms.map((term) => {
    const free = laneEnds.findIndex((endMs) => endMs <= term.startMs + 600)
    const lane = free < 0 ? laneEnds.length : free
    laneEnds[lane] = term.end?.atMs ?? Number.POSITIVE_INFINITY
    return { term, lane: lane % LANES_MAX }
  })
  const height = 100 / Math.min(laneEnds.length, LANES_MAX)
  return (
    <div class="track" aria-hidden="true">
      <span class="unknown" style={{ width: `${percent(range, range.sinceMs)}%` }} />
      <span class="unknown is-recent" style={{ width: `${100 - percent(range, range.untilMs)}%` }} />
      {bars.map(({ term: { holder, token, partition, startMs, run, end }, lane }) => {
        const isUnsuccessful = run !== undefined && run.outcome !== 'ok' && run.outcome !== 'running'
        const [from, to] = [percent(range, startMs), percent(range, end?.atMs ?? range.untilMs)]
        return (
          <span
            key={`${partition} ${token}`}
            class={`term ${processColourClass(holder)} is-${end?.how ?? 'held'} ${isUnsuccessful ? 'is-unsuccessful' : ''}`}
            style={{ right: `${100 - to}%`, width: `${to - from}%`, top: `${lane * height}%`, height: `${height}%` }}
            title={`${escapeUnprintable(holder)}, from ${formatTimeOfDay(startMs)}${run ? `: ${OUTCOME_LABELS[run.outcome]}` : ''}`}
          />
        )
      })}
    </div>
  )
}

/** One line for each process, and a time axis. */
export function Timeline({ terms, range }: { terms: readonly Term[]; range: TimeRange }) {
  const holders = [...new Set(terms.map(({ holder }) => holder))].slice(-PROCESSES_MAX)
  const unitMs = range.rangeMs > 60_000 ? 60_000 : 1_000
  const stepMs = Math.ceil(range.rangeMs / TICKS / unitMs) * unitMs
  const ticks = Array.from({ length: TICKS }, (_, i) => (Math.floor(range.nowMs / stepMs) - i) * stepMs)
  return (
    <div class="timeline" aria-hidden="true">
      {holders.map((name) => (
        <div class="line" key={name}>
          <ProcessLabel name={name} />
          <Track terms={terms.filter(({ holder }) => holder === name)} range={range} />
        </div>
      ))}
      <div class="line">
        <span />
        <div class="axis">
          {ticks
            .filter((ms) => Math.abs(percent(range, ms) - 50) < 44)
            .map((ms) => (
              <span key={ms} class={(ms / stepMs) % 2 ? 'is-minor' : ''} style={{ left: `${percent(range, ms)}%` }}>
                {formatTimeOfDay(ms).slice(0, stepMs < 60_000 ? 8 : 5)}
              </span>
            ))}
        </div>
      </div>
    </div>
  )
}
