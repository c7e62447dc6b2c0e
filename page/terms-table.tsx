// The table below a key's timeline. It lists the terms: periods for which one process held the key.
import type { ComponentChildren } from 'preact'
import { formatCount, formatRoughDuration } from '../src/tasks/health/format.js'
import type { LeaseEnding, Term } from '../src/ui/views.js'
import { describeOpenTerm } from './cells.js'
import { formatPartitions, formatTimestamp, withCommas } from './format.js'
import { ProcessLabel } from './frame.js'
import { useExpanded } from './navigation.js'
import { Table } from './table.js'
import type { TermGroup, TimeRange } from './timeline.js'

const TERMS_SHOWN = 200
/** A shorter time without a holder is within the error of polling. */
const GAP_MS_MIN = 1_000

const ENDING_LABELS: Record<LeaseEnding, [text: string, explanation: string]> = {
  released: ['released', ''],
  'stopped-renewing': ['stopped renewing', 'it may have crashed, frozen, or lost the store'],
  expired: ['expired', 'no regular renewal was observed'],
  revoked: ['asked to stop', ''],
  unknown: ['unknown', 'its end was not observed'],
}

function renderTermState({ end, unrenewedMs, hasFailed, isForced }: Term, isStale: boolean): ComponentChildren {
  if (end === undefined) {
    return (
      <>
        <span class="tag is-good">{describeOpenTerm(isStale)}</span>{' '}
        {unrenewedMs !== undefined && (
          <span class="quiet">(went {formatRoughDuration(unrenewedMs)} without a renewal)</span>
        )}
      </>
    )
  }

  if (hasFailed && end.how !== 'revoked') return <span class="warning">failed</span>

  const [text, explanation] = isForced ? ['force released', ''] : ENDING_LABELS[end.how]
  return (
    <>
      <span class={end.how === 'stopped-renewing' ? 'warning' : ''}>{text}</span>{' '}
      {explanation && <span class="quiet">({explanation})</span>}
    </>
  )
}

type TermsTableProps = { terms: readonly TermGroup[]; range: TimeRange; isStale: boolean; isElection: boolean }

/** Lists the terms, newest first. */
export function TermsTable({ terms, range: { nowMs, untilMs, unobserved }, isStale, isElection }: TermsTableProps) {
  const [isExpanded, setExpanded] = useExpanded('terms')
  const omittedCount = isExpanded ? 0 : Math.max(0, terms.length - TERMS_SHOWN)

  const renderRow = (
    id: string,
    startMs: number,
    holderCell: ComponentChildren,
    endMs: number,
    stateCell?: ComponentChildren,
  ) => (
    <tr key={id}>
      <td>{formatTimestamp(startMs, nowMs)}</td>
      <td>{holderCell}</td>
      <td>{formatRoughDuration(endMs - startMs)}</td>
      <td>{stateCell}</td>
    </tr>
  )

  const rows = terms.slice(omittedCount).flatMap((term, i, shownTerms) => {
    const { holder, token, partition, partitions, startMs, end } = term
    const holderCell = (
      <>
        <ProcessLabel name={holder} />{' '}
        {partitions.length > 0 && <span class="quiet">{formatPartitions(partitions)}</span>}
      </>
    )
    const termRow = renderRow(
      `${partition} ${token}`,
      startMs,
      holderCell,
      end?.atMs ?? untilMs,
      renderTermState(term, isStale),
    )

    // A second row describes the time until the next term.
    const { startMs: nextStartMs = nowMs, unseen = 0 } = shownTerms[i + 1] ?? {}
    if (end === undefined || partition !== undefined) return [termRow]
    const isGap = nextStartMs - end.atMs >= GAP_MS_MIN
    const gapText = [
      isGap && unobserved.some(({ fromMs, toMs }) => fromMs < nextStartMs && toMs > end.atMs) && 'not observed',
      unseen > 0 && `${formatCount(unseen, 'holder')} between polls`,
      isGap && isElection && end.how !== 'unknown' && 'no leader',
    ].find(Boolean)
    if (!gapText) return [termRow]
    return [termRow, renderRow(`after ${token}`, end.atMs, <span class="quiet">{gapText}</span>, nextStartMs)]
  })

  return (
    <>
      <Table name="terms" headings={['Started', 'Holder', 'Duration', 'State']}>
        {rows.reverse()}
      </Table>
      {omittedCount > 0 && (
        <p class="more">
          <button type="button" class="link" onClick={() => setExpanded(true)}>
            and {withCommas(omittedCount)} earlier
          </button>
        </p>
      )}
    </>
  )
}
