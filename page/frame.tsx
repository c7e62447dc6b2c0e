// The parts that both views have: the header, the state of the connection, and the problems.
import type { ComponentChildren } from 'preact'
import type { Problem, ProblemName, Status } from '../src/ui/views.js'
import { duration } from '../src/ui/words.js'
import { colourOf, linkTo, shown, TIME_ZONE } from './format.js'
import type { Polled } from './server.js'

export function Frame({ polled, children }: { polled: Polled<Status>; children: ComponentChildren }) {
  const { view, failure, nowMs } = polled
  const trouble = failure ?? (view?.error && `The store does not answer: ${view.error}`)
  const age = view?.polledMs === undefined ? 'Reading the store…' : `Updated ${duration(nowMs - view.polledMs)} ago`
  return (
    <>
      <header>
        <div class="bar">
          <a class="brand" href="#all">
            <img src="?file=icon" alt="" width="26" height="26" />
            Holdfast
          </a>
          {view && <span class="store">{shown(view.store)}</span>}
          <span class={trouble ? 'age is-failing' : 'age'}>{age}</span>
        </div>
      </header>
      <main>
        {trouble && (
          <p class="notice is-bad" role="alert">
            {shown(trouble)}
          </p>
        )}
        {children}
      </main>
      <footer>Times are in {TIME_ZONE}.</footer>
    </>
  )
}

export const Process = ({ name }: { name: string }) => <span class={`process ${colourOf(name)}`}>{shown(name)}</span>

const ADVICE: Record<ProblemName, string> = {
  'Key stuck':
    'The holder is alive and does not finish. Its log tells what it waits for. Ask it to stop, here or with ' +
    '"holdfast revoke", and restart it if it keeps working. The option maxHoldMs prevents this.',
  'No leader':
    'No process is a candidate, or the function fails in all of them. Check that the processes run, and look for ' +
    'HOLDFAST_WORK_FAILED in their logs.',
  'Run missed':
    'If a run failed, the error is in the log of its process. If none started, no process with this schedule is up, ' +
    'or the previous run is still going.',
  'Leader keeps changing':
    'Read the column "Ended". Released: the function returned or threw, and the log of that process has the error. ' +
    'Stopped renewing: the process crashed, was frozen, or lost the store.',
  'Renewals late':
    'The process is busy or gone, or the store is slow. Compare its event loop delay with the response time of the ' +
    'store. Until that is fixed, a longer ttlMs avoids losses.',
}

/** In the list each problem leads to its key. There it comes with advice. */
export function Problems({ problems, more = 0, isOfKey = false }: ProblemsProps) {
  if (problems.length === 0) return null
  return (
    <section class="card problems" aria-label="Problems">
      <ul>
        {problems.map(({ name, key, detail }) => (
          <li key={name + key}>
            {isOfKey ? (
              <div class="problem is-explained">
                <strong class="warning">{name}</strong>
                <span>
                  {shown(detail)}
                  <span class="advice">{ADVICE[name]}</span>
                </span>
              </div>
            ) : (
              <a class="problem" href={linkTo(key)}>
                <strong class="warning">{name}</strong>
                <span class="key">{shown(key)}</span>
                <span>{shown(detail)}</span>
              </a>
            )}
          </li>
        ))}
        {more > 0 && <li class="problem">and {more} more</li>}
      </ul>
    </section>
  )
}

interface ProblemsProps {
  problems: readonly Problem[]
  more?: number
  isOfKey?: boolean
}
