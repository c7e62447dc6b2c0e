// Shows detected problems, such as a failed run. In the list, a problem links to the page of its key, where it comes
// with advice. `Store down` has an empty key, so the list shows its advice too.

import { describeStuckKey } from '../src/tasks/health/format.js'
import type { ProblemName } from '../src/tasks/health/problem-names.js'
import type { ProblemGroup, ProblemLine, ProblemView } from '../src/ui/views.js'
import { escapeUnprintable, linkTo, withCommas } from './format.js'

const ADVICE: Record<ProblemName, string> = {
  'Store down': 'The data below may be stale. Check the server and the credentials with "holdfast doctor".',
  'Key stuck':
    'The holder is alive but has not finished. The key stays held for as long as the holder renews its lease. Check ' +
    'its log for the cause. Ask it to stop with "holdfast revoke", and restart it if it keeps working. ' +
    'Set maxHoldMs to prevent this.',
  'No leader':
    'No process is a candidate, or the job is failing on all of them. Start a candidate, or fix the error. If you have ' +
    'removed the election from the code, forget it with "holdfast forget".',
  'No owner':
    'No process has joined, or the job is failing for these partitions. Start a process, or fix the error. If you have ' +
    'removed the partitions from the code, forget them with "holdfast forget".',
  'List broken':
    'Fix these rows or the list function passed to scheduleEach. Workers log the first 100 ids. This clears within ' +
    'two minutes after every process has read a valid list.',
  'Run failed':
    'Check the worker log, fix the error, and retry the run. This clears when the run or a later one succeeds.',
  'Run missed':
    'No process with this schedule is up, or an earlier run is hung. Start a process, or stop the run with ' +
    '"holdfast revoke". If you have removed the schedule from the code, forget it with "holdfast forget".',
  'Pause ignored': 'Stop or upgrade that process. Then resume the schedule and pause it again, to clear the problem.',
  'Leader keeps changing':
    'Check the recent leaders. "Returned" or "failed" means that the job exited too early. "Died" or "lost its lease" ' +
    'means that the process ' +
    'crashed, froze, or could not reach the store. Clean shutdowns are not counted.',
  'Renewals late':
    'The process is busy or gone, or the store is slow. Compare its event loop delay with the response time of the ' +
    'store. Until that is fixed, raise ttlMs to avoid losing leases.',
}

const REPEAT_CAUTION = 'The job must be safe to run twice.'

interface ProblemsProps {
  problems: readonly ProblemLine[]
  nowMs: number
  /** How many problems there are, including those that `problems` leaves out. */
  count?: number
  /** True on the page of a key. */
  isOfKey?: boolean
  onShowMore?: (() => void) | undefined
}

export function Problems(props: ProblemsProps) {
  if (props.problems.length === 0) return null
  return (
    <section class="card problems" aria-label="Problems">
      <ProblemLines {...props} />
    </section>
  )
}

function ProblemLines({ problems, nowMs, count = 0, isOfKey = false, onShowMore }: ProblemsProps) {
  const shownCount = problems.reduce((sum, { fold }) => sum + (fold?.count ?? 1), 0)
  const omittedCount = count - shownCount

  const renderLine = (problem: ProblemLine) => {
    const { name, key, fold } = problem
    if (fold) return <FoldedProblems problem={problem} fold={fold} nowMs={nowMs} onShowMore={onShowMore} />
    if (isOfKey || key === '') return <ProblemWithAdvice problem={problem} nowMs={nowMs} />
    return (
      <a class="problem" href={linkTo(key)}>
        <strong class="warning">{name}</strong>
        <span class="key">{escapeUnprintable(key)}</span>
        <span>{formatDetail(problem, nowMs)}</span>
      </a>
    )
  }

  return (
    <ul>
      {problems.map((problem) => (
        <li key={problem.name + (problem.fold?.prefix ?? problem.key)}>{renderLine(problem)}</li>
      ))}
      {omittedCount > 0 && (
        <li class="problem">
          <button type="button" class="link" onClick={onShowMore}>
            and {withCommas(omittedCount)} more
          </button>
        </li>
      )}
    </ul>
  )
}

type LineProps = { problem: ProblemView; nowMs: number }
type FoldProps = LineProps & Pick<ProblemsProps, 'onShowMore'> & { fold: ProblemGroup }

const FoldedProblems = ({ problem, fold, nowMs, onShowMore }: FoldProps) => (
  <details>
    <summary class="problem">
      <strong class="warning">{problem.name}</strong>
      <span>
        <span class="key">{escapeUnprintable(fold.prefix)}…</span>{' '}
        <span class="tag">{withCommas(fold.count)} keys</span>
      </span>
      <span>
        <span class="quiet">For example, {escapeUnprintable(problem.key)}:</span> {formatDetail(problem, nowMs)}
      </span>
    </summary>
    <ProblemLines problems={fold.problems} count={fold.count} nowMs={nowMs} onShowMore={onShowMore} />
  </details>
)

const ProblemWithAdvice = ({ problem, nowMs }: LineProps) => (
  <div class="problem is-explained">
    <strong class="warning">{problem.name}</strong>
    <span>
      {formatDetail(problem, nowMs)}
      <span class="advice">{ADVICE[problem.name]}</span>
      {problem.command && (
        <span class="advice">
          To backfill this run: <code class="command">{problem.command}</code>
        </span>
      )}
      {(problem.name === 'Run failed' || problem.command) && <span class="advice">{REPEAT_CAUTION}</span>}
    </span>
  </div>
)

/** The text for a stuck key is built here from `hold`, so that its duration keeps ticking between polls. */
const formatDetail = ({ detail, hold }: ProblemView, nowMs: number): string =>
  escapeUnprintable(hold ? describeStuckKey(hold.holder, nowMs - hold.sinceMs, hold.waiters) : detail)
