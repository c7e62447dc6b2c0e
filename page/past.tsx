// What the store has recorded about a task: the last runs of a schedule, and the last terms of an election.
import type { ComponentChildren } from 'preact'
import type { TaskFacts, TermEnding } from '../src/tasks/health/facts.js'
import { duration } from '../src/tasks/health/words.js'
import { Outcome, tookText } from './cells.js'
import { moment, shown } from './format.js'
import { Process } from './frame.js'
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

function linesOf(task: TaskFacts, nowMs: number): Line[] {
  if (task.kind === 'partition') return []
  if (task.kind === 'schedule') {
    return task.runs.map((run) => ({
      ...run,
      took: tookText(run, nowMs),
      outcome: (
        <>
          <Outcome run={run} />{' '}
          {run.isRequested && (
            <span class="tag">{run.isRetry ? `retry of ${moment(run.scheduledMs, nowMs)}` : 'requested'}</span>
          )}{' '}
          {(run.attempt ?? 1) > 1 && <span class="tag">attempt {run.attempt}</span>}
        </>
      ),
    }))
  }
  return task.terms.map(({ ending, endMs = ending === undefined ? nowMs : undefined, ...term }) => {
    const colour = ending === undefined ? 'is-good' : ending === 'stopped' || ending === 'returned' ? '' : 'is-bad'
    const outcome = <span class={`tag ${colour}`}>{ending === undefined ? 'current' : ENDINGS[ending]}</span>
    return { ...term, took: endMs === undefined ? '' : duration(endMs - term.startMs), outcome }
  })
}

export function Past({ task, nowMs }: { task: TaskFacts; nowMs: number }) {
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
            <td>{moment(startMs, nowMs)}</td>
            <td>
              <Process name={holder} />
            </td>
            <td>{took}</td>
            <td>
              {outcome} {error !== undefined && <span class="error">{shown(error)}</span>}
            </td>
          </tr>
        ))}
      </Table>
    </section>
  )
}
