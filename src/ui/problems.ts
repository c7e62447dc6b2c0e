// Detects the five problems that the dashboard page reports, such as "No leader". Each check is a pure function of a
// key's history. monitoring/alerts.yaml and docs/guides/operations.md use the same names for the problems.
import type { KeyHistory } from './history.js'
import type { Problem, ProblemName, Row } from './views.js'
import { counted, duration } from './words.js'

export interface Thresholds {
  /** A key counts as stuck when callers have waited this long without a new holder. */
  readonly stuckMs: number
  readonly noLeaderMs: number
  /** How late a scheduled run must be to count as missed. */
  readonly missedMs: number
}

/** A scheduled run may start up to five seconds late and still be on time, so `missedMs` is a little longer. */
export const THRESHOLDS: Thresholds = { stuckMs: 300_000, noLeaderMs: 60_000, missedMs: 6_000 }

const CHANGES_MAX = 5
const CHANGES_WINDOW_MS = 900_000
/**
 * The page keeps showing a late renewal for this long. The delay itself lasts only seconds, but the alert "Renewals
 * late" looks back ten minutes. An operator who follows the alert must still find the problem on the page.
 */
const LATE_WINDOW_MS = 600_000

export interface Situation {
  readonly row: Omit<Row, 'problems'>
  /** The history of the key, or of each partition. Undefined for a key that was never seen. */
  readonly histories: readonly (KeyHistory | undefined)[]
  /** The time of the latest poll. */
  readonly nowMs: number
  /** The time of the first poll. */
  readonly sinceMs: number
  readonly thresholds: Thresholds
}

/** Most urgent first. Each check returns a description of its problem, or undefined if all is well. */
const CHECKS: readonly [ProblemName, (situation: Situation) => string | undefined][] = [
  ['No leader', noLeader],
  ['Key stuck', keyStuck],
  ['Run missed', runMissed],
  ['Leader keeps changing', leaderKeepsChanging],
  ['Renewals late', renewalsLate],
]

export function problemsOf(situation: Situation): Problem[] {
  const problems: Problem[] = []
  for (const [name, check] of CHECKS) {
    const detail = check(situation)
    if (detail !== undefined) problems.push({ name, key: situation.row.key, detail })
  }
  return problems
}

/** 0 is the most urgent. */
export const urgencyOf = (problem: Problem | undefined): number =>
  problem === undefined ? CHECKS.length : CHECKS.findIndex(([name]) => name === problem.name)

function noLeader({ row, histories, nowMs, sinceMs, thresholds }: Situation): string | undefined {
  if (row.kind !== 'leader' && row.kind !== 'partition') return undefined
  const freeMs = histories
    .filter((history) => history?.record?.state !== 'held')
    .map((history) => nowMs - (history?.terms.at(-1)?.end?.atMs ?? sinceMs))
    .filter((ms) => ms >= thresholds.noLeaderMs)
  if (freeMs.length === 0) return undefined
  const time = duration(Math.min(...freeMs))
  if (row.kind === 'partition') return `No owner for ${time}: ${freeMs.length} of ${histories.length} partitions.`
  const last = histories[0]?.terms.at(-1)
  return last === undefined ? `No leader for at least ${time}.` : `No leader for ${time}. The last was ${last.holder}.`
}

function keyStuck({ row, nowMs, thresholds }: Situation): string | undefined {
  const [oldest, newest] = [row.holders[0], row.holders.at(-1)]
  if (row.kind !== 'lease' || !row.waiting?.count || oldest === undefined || newest === undefined) return undefined
  const unservedMs = nowMs - Math.max(row.waiting.sinceMs, newest.sinceMs)
  if (unservedMs < thresholds.stuckMs) return undefined
  const held = `${oldest.holder} has had it for ${duration(nowMs - oldest.sinceMs)}`
  return `${counted(row.waiting.count, 'caller')}, none served for ${duration(unservedMs)}. ${held}.`
}

function runMissed({ row, nowMs, thresholds }: Situation): string | undefined {
  if (row.schedule === undefined) return undefined
  const { lastRun, nextMs = Number.POSITIVE_INFINITY } = row.schedule
  if (nowMs - nextMs >= thresholds.missedMs) {
    const due = `A run was due ${duration(nowMs - nextMs)} ago`
    if (lastRun?.outcome !== 'running') return `${due}, and no process has started it.`
    return `${due}, but the previous run is still going on ${lastRun.holder}.`
  }
  if (lastRun === undefined || lastRun.outcome === 'running' || lastRun.outcome === 'ok') return undefined
  const what = { failed: 'failed', interrupted: 'was cut off', 'given-up': 'was given up' }[lastRun.outcome]
  return `The last run ${what} on ${lastRun.holder}.`
}

function leaderKeepsChanging({ row, histories: [history], nowMs }: Situation): string | undefined {
  if (row.kind !== 'leader' || history === undefined) return undefined
  const recent = history.terms.slice(1).filter(({ startMs }) => nowMs - startMs <= CHANGES_WINDOW_MS)
  const changes = recent.reduce((sum, { unseen }) => sum + 1 + unseen, 0)
  return changes > CHANGES_MAX ? `${changes} changes in the last ${duration(CHANGES_WINDOW_MS)}.` : undefined
}

function renewalsLate({ histories, nowMs }: Situation): string | undefined {
  for (const history of histories) {
    for (const { holder, end, isRevoked, late, ttlMs } of history?.terms ?? []) {
      if (end !== undefined || isRevoked || late === undefined || nowMs - late.atMs > LATE_WINDOW_MS) continue
      const time = duration(late.unrenewedMs)
      const past = `did not renew for ${time}, ${duration(nowMs - late.atMs)} ago`
      return `${holder} ${late.atMs === history?.seenMs ? `has not renewed for ${time}` : past}. Its ttl is ${duration(ttlMs)}.`
    }
  }
  return undefined
}
