// Retries the failed runs of a schedule set, with one request for each. So no request times out because the set is
// large, and the server can skip each schedule that has changed since the user saw it.
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatCount } from '../src/tasks/health/format.js'
import type { FailedRun, ListFilter, RetryBatch } from '../src/ui/views.js'
import { describeRequestError, postAction } from './api.js'
import { escapeUnprintable, formatTimestamp, linkTo, withCommas } from './format.js'

const REQUESTS_AT_ONCE = 4
/** This many errors suggest that the store is down or the login has expired. */
const ERRORS_MAX = 10
const CAUTION =
  'The job must be safe to run twice. Unless the set has a limit, the runs can all start at once. You cannot undo this.'

/** An unconfirmed request may or may not have been stored. `failure` says why its answer is missing. */
type Outcome = { readonly is: 'requested' | 'skipped' } | { readonly is: 'unconfirmed'; readonly failure: string }
type Outcomes = ReadonlyMap<FailedRun, Outcome>

type BatchRetryProps = { batches: readonly RetryBatch[]; filter: ListFilter; isDisabled: boolean; nowMs: number }

export function BatchRetry({ batches, filter, isDisabled, nowMs }: BatchRetryProps) {
  // The dialog keeps the batch from when it opened, whatever later polls show.
  const [chosenBatch, setChosenBatch] = useState<RetryBatch>()
  // The set's page gets the same filter, so that its button covers the same runs.
  const filterParams = (['search', 'state', 'error'] as const)
    .filter((name) => filter[name] !== '')
    .map((name) => `&${name}=${encodeURIComponent(filter[name])}`)
  const isNarrowed = filter.search.trim() + filter.error !== '' || !['', 'failed'].includes(filter.state)

  return (
    <>
      {batches.map((batch) => (
        <p key={batch.set} class="more has-buttons">
          <span>
            The set <a href={linkTo(batch.set) + filterParams.join('')}>{escapeUnprintable(batch.set)}</a> has{' '}
            {withCommas(batch.count)} failed {batch.count === 1 ? 'run' : 'runs'} to retry
            {isNarrowed && ' under this filter'}.
          </span>
          <button type="button" disabled={isDisabled} onClick={() => setChosenBatch(batch)}>
            Retry {batch.count > batch.runs.length && 'the first '}
            {withCommas(batch.runs.length)}…
          </button>
        </p>
      ))}
      {chosenBatch && <RetryDialog {...chosenBatch} nowMs={nowMs} onClose={() => setChosenBatch(undefined)} />}
    </>
  )
}

const requestRetry = ({ key, lastStartMs }: FailedRun): Promise<Outcome> =>
  postAction('retryIfUnchanged', key, lastStartMs).then(
    (isDone) => ({ is: isDone ? 'requested' : 'skipped' }),
    (error: unknown) => ({ is: 'unconfirmed', failure: describeRequestError(error) }),
  )

/** `send` requests the runs that are still `open`: those that are unsent or unconfirmed. */
function useBatchSender(runs: readonly FailedRun[]) {
  const [outcomes, setOutcomes] = useState<Outcomes>(new Map())
  const [phase, setPhase] = useState<'asking' | 'sending' | 'ended'>('asking')
  const { current: queue } = useRef<FailedRun[]>([])
  const open = runs.filter((run) => (outcomes.get(run)?.is ?? 'unconfirmed') === 'unconfirmed')

  const stop = (): void => void queue.splice(0)
  useEffect(() => stop, [])

  const send = async (): Promise<void> => {
    let errorCount = 0
    const sendQueued = async (): Promise<void> => {
      for (let run = queue.shift(); run !== undefined; run = queue.shift()) {
        const [sentRun, outcome] = [run, await requestRetry(run)]
        setOutcomes((previous) => new Map(previous).set(sentRun, outcome))
        if (outcome.is === 'unconfirmed' && ++errorCount >= ERRORS_MAX) stop()
      }
    }
    setPhase('sending')
    queue.push(...open)
    await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, sendQueued))
    setPhase('ended')
  }
  return { outcomes, phase, open, send, stop }
}

function RetryDialog({ set, runs, nowMs, onClose }: RetryBatch & { nowMs: number; onClose(): void }) {
  const dialog = useRef<HTMLDialogElement>(null)
  useEffect(() => dialog.current?.showModal(), [])
  const { outcomes, phase, open, send, stop } = useBatchSender(runs)
  const isSending = phase === 'sending'

  // Escape stops a running batch, but the user must still see its summary. A browser may not let a page block Escape.
  const stopAndReopen = (): void => {
    stop()
    dialog.current?.showModal()
  }
  const describeRun = (run: FailedRun): string => {
    const outcome = outcomes.get(run)
    if (outcome?.is === 'unconfirmed') return `${run.key}  not confirmed: ${outcome.failure}`
    if (phase === 'ended') return `${run.key}  ${outcome?.is ?? 'not sent'}`
    return `${run.key}  ${formatTimestamp(run.scheduledMs, nowMs)}  ${run.error}`
  }
  const listedRuns = phase === 'ended' ? runs.filter((run) => outcomes.get(run)?.is !== 'requested') : runs

  return (
    <dialog ref={dialog} class="is-wide" aria-labelledby="question" onClose={isSending ? stopAndReopen : onClose}>
      <h2 id="question">
        Retry {formatCount(runs.length, 'failed run')} of {escapeUnprintable(set)}?
      </h2>
      <p role="status" aria-busy={isSending}>
        {phase === 'asking' ? CAUTION : describeProgress(outcomes, runs.length, isSending)}
      </p>
      {listedRuns.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: The keyboard must be able to scroll it.
        <pre tabIndex={0}>{listedRuns.map((run) => escapeUnprintable(describeRun(run))).join('\n')}</pre>
      )}
      <div class="actions">
        <button type="button" onClick={isSending ? stop : () => dialog.current?.close()}>
          {{ asking: 'Cancel', sending: 'Stop', ended: 'Close' }[phase]}
        </button>
        {open.length > 0 && (
          <button type="button" class="is-bad" disabled={isSending} onClick={send}>
            {phase === 'ended' ? `Request the remaining ${withCommas(open.length)}` : 'Request the retries'}
          </button>
        )}
      </div>
    </dialog>
  )
}

function describeProgress(outcomes: Outcomes, total: number, isSending: boolean): string {
  const count = (kind: Outcome['is']): number => [...outcomes.values()].filter(({ is }) => is === kind).length
  const [requested, skipped, unconfirmed] = [count('requested'), count('skipped'), count('unconfirmed')]
  const unsent = total - outcomes.size
  const sentences = [
    `${withCommas(requested)} of ${withCommas(total)} requested.`,
    isSending ? 'Keep this page open.' : requested > 0 && 'They start within 30 seconds, or when a slot is free.',
    skipped > 0 && `${skipped} skipped, because they have since run, or been requested, paused or removed.`,
    unconfirmed > 0 && `${unconfirmed} not confirmed. It is safe to request them again.`,
    !isSending && unsent > 0 && `${unsent} not sent.`,
  ]
  return sentences.filter(Boolean).join(' ')
}
