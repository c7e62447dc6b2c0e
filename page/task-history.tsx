// What the store has recorded about a task: the last runs of a schedule, and the last terms of an election.
import type { ComponentChildren } from 'preact'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import type { TaskStatus, TermEnding } from '../src/tasks/health/status.js'
import { formatRunDuration, OutcomeTag } from './cells.js'
import { escapeUnprintable, formatTimestamp } from './format.js'
import { ProcessLabel } from './frame.js'
import { Table } from './table.js'

const ENDINGS: Record<TermEnding, string> = {
  stopped: 'stopped',
  returned: 'returned',
  failed: 'failed',
  revoked: 'revoked',
  lost: 'lost its lease',
  died: 'died',
}

interface Line {
  readonly startMs: number
  readonly holder: string
  readonly took: string
  readonly outcome: ComponentChildren
  readonly error: string | undefined
}

function linesOf(task: TaskStatus, nowMs: number): Line[] {
  if (task.kind === 'partition') return []
  if (task.kind === 'schedule') {
    return task.runs.map((run) => ({
      ...run,
      took: formatRunDuration(run, nowMs),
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
  return task.terms.map(({ ending, endMs = ending === undefined ? nowMs : undefined, ...term }) => {
    const colour = ending === undefined ? 'is-good' : ending === 'stopped' || ending === 'returned' ? '' : 'is-bad'
    const outcome = <span class={`tag ${colour}`}>{ending === undefined ? 'current' : ENDINGS[ending]}</span>
    return { ...term, took: endMs === undefined ? '' : formatRoughDuration(endMs - term.startMs), outcome }
  })
}

export function TaskHistory({ task, nowMs }: { task: TaskStatus; nowMs: number }) {
  const lines = linesOf(task, nowMs)
  const title = task.kind === 'schedule' ? 'Recent runs' : 'Recent leaders'
  if (lines.length === 0) return null
  return (
    <section class="card" aria-label={title}>
      <div class="tools">
        <h2>{title}</h2>
      </div>
      <Table name="past" headings={['Started', 'Process', 'Duration', 'Outcome']}>
        {lines.map(({ startMs, holder, took, outcome, error }) => (
          <tr key={startMs}>
            <td>{formatTimestamp(startMs, nowMs)}</td>
            <td>
              <ProcessLabel name={holder} />
            </td>
            <td>{took}</td>
            <td>
              {outcome} {error !== undefined && <span class="error">{escapeUnprintable(error)}</span>}
            </td>
          </tr>
        ))}
      </Table>
    </section>
  )
}
