// The layout around the list and the page of a key: the header, the state of the connection, and the timelines' legend.
import type { ComponentChildren } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import type { PollStatus } from '../src/ui/views.js'
import type { PollResult } from './api.js'
import { escapeUnprintable, processColourClass } from './format.js'

export function Frame({ polled, children }: { polled: PollResult<PollStatus>; children: ComponentChildren }) {
  const { view, failure, nowMs } = polled
  const requestOrStoreError = failure ?? view?.error
  return (
    <>
      <header>
        <div class="bar">
          <a class="brand" href="#all">
            <img src="?file=icon" alt="" width="26" height="26" />
            Holdfast
          </a>
          {view && <span class="store">{escapeUnprintable(view.store)}</span>}
          <span class={requestOrStoreError ? 'age is-failing' : 'age'}>{formatDataAge(view?.polledMs, nowMs)}</span>
        </div>
      </header>
      <main>
        {failure && (
          <p class="notice is-bad" role="alert">
            {escapeUnprintable(failure)}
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
      <span class="legend is-unsuccessful">run failed or was interrupted</span>
      {zone && <span class="zone">Times are in {zone}.</span>}
    </footer>
  )
}

function formatDataAge(polledMs: number | undefined, nowMs: number): string {
  if (polledMs === undefined) return 'Reading the store…'
  return nowMs - polledMs < 4_000 ? 'Live' : `Updated ${formatRoughDuration(nowMs - polledMs)} ago`
}

export const ProcessLabel = ({ name }: { name: string }) => (
  <span class={`process ${processColourClass(name)}`}>{escapeUnprintable(name)}</span>
)
