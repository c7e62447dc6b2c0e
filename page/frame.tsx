// The parts that both views have: the header, the state of the connection, and the problems.
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Problem, ProblemName, Status } from '../src/ui/views.js'
import { duration } from '../src/ui/words.js'
import { colourOf, linkTo, shown } from './format.js'
import type { Polled } from './server.js'

export function Frame({ polled, children }: { polled: Polled<Status>; children: ComponentChildren }) {
  const { view, failure, nowMs } = polled
  const trouble = failure ?? (view?.error && `The store does not answer: ${view.error}`)
  return (
    <>
      <header>
        <div class="bar">
          <a class="brand" href="#all">
            <img src="?file=icon" alt="" width="26" height="26" />
            Holdfast
          </a>
          {view && <span class="store">{shown(view.store)}</span>}
          <span class={trouble ? 'age is-failing' : 'age'}>{ageText(view?.polledMs, nowMs)}</span>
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
      {view && <Footer />}
    </>
  )
}

function Footer() {
  // The first use of `Intl` is slow, so it comes after the rows are painted.
  const [zone, setZone] = useState<string>()
  useEffect(() => setZone(new Intl.DateTimeFormat().resolvedOptions().timeZone), [])
  return (
    <footer>
      <span class="legend is-unknown">not observed</span>
      <span class="legend is-stopped">stopped renewing</span>
      {zone && <span class="zone">Times are in {zone}.</span>}
    </footer>
  )
}

function ageText(polledMs: number | undefined, nowMs: number): string {
  if (polledMs === undefined) return 'Reading the store…'
  return nowMs - polledMs < 4_000 ? 'Live' : `Updated ${duration(nowMs - polledMs)} ago`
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
