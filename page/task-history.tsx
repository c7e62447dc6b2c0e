// The table of a schedule's recent runs, or of an election's recent terms (periods with one leader). Unlike the
// timeline, which is built from polls, it shows what the task itself has recorded in the store.
import type { ComponentChildren } from 'preact'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import { HISTORY_ENTRIES_MAX, type TaskStatus, type TermEnding } from '../src/tasks/health/status.js'
import { describeOpenTerm, formatRunDuration, OutcomeTag } from './cells.js'
import { escapeUnprintable, formatTimestamp } from './format.js'
import { ProcessLabel } from './frame.js'
import { Table } from './table.js'

const ENDING_LABELS: Record<TermEnding, string> = {
  stopped: 'stopped',
  returned: 'returned',
  failed: 'failed',
  revoked: 'revoked',
  lost: 'lost its lease',
  died: 'died',
}

interface HistoryRow {
  readonly startMs: number
  readonly holder: string
  readonly duration: string
  readonly outcome: ComponentChildren
  readonly error: string | undefined
}

function buildHistoryRows(task: TaskStatus, nowMs: number, isStale: boolean): HistoryRow[] {
  if (task.kind === 'partition') return []
  if (task.kind === 'schedule') {
    return task.runs.map((run) => ({
      ...run,
      duration: formatRunDuration(run, nowMs),
      outcome: (
        <>
          <OutcomeTag run={run} />{' '}
          {run.isRequested && (
            <span class="tag">{run.isRetry ? `retry of ${formatTimestamp(run.scheduledMs, nowMs)}` : 'requested'}</span>
          )}{' '}
          {(run.attempt ?? 1) > 1 && <span class="tag">attempt {run.attempt}</span>}
        </>
      ),
    }))
  }

  return task.terms.map(({ ending, endMs: recordedEndMs, ...term }) => {
    const isCurrent = ending === undefined
    const endMs = isCurrent && recordedEndMs === undefined ? nowMs : recordedEndMs
    const outcome = (
      <span class={`tag ${endingColourClass(ending)}`}>
        {isCurrent ? describeOpenTerm(isStale) : ENDING_LABELS[ending]}
      </span>
    )
    return { ...term, duration: endMs === undefined ? '' : formatRoughDuration(endMs - term.startMs), outcome }
  })
}

function endingColourClass(ending: TermEnding | undefined): string {
  if (ending === undefined) return 'is-good'
  return ending === 'stopped' || ending === 'returned' ? '' : 'is-bad'
}

export function TaskHistory({ task, nowMs, isStale }: { task: TaskStatus; nowMs: number; isStale: boolean }) {
  const rows = buildHistoryRows(task, nowMs, isStale)
  const title = task.kind === 'schedule' ? 'Recent runs' : 'Recent leaders'
  if (rows.length === 0) return null

  return (
    <section class="card" aria-label={title}>
      <div class="tools">
        <h2>{title}</h2>
      </div>
      <Table name="past" headings={['Started', 'Process', 'Duration', 'Outcome']}>
        {rows.map(({ startMs, holder, duration, outcome, error }) => (
          <tr key={startMs}>
            <td>{formatTimestamp(startMs, nowMs)}</td>
            <td>
              <ProcessLabel name={holder} />
            </td>
            <td>{duration}</td>
            <td>
              {outcome} {error !== undefined && <span class="error">{escapeUnprintable(error)}</span>}
            </td>
          </tr>
        ))}
      </Table>
      {rows.length >= HISTORY_ENTRIES_MAX && <p class="more">The store keeps only {HISTORY_ENTRIES_MAX} of these.</p>}
    </section>
  )
}
