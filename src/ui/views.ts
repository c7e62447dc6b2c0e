// The data that the server sends to the page. It has no claims, because a claim is enough to end a lease.
// Times of day are milliseconds since 1970, by the clock of the page's server.
import type { LeaseKind } from '../core/telemetry.js'

export type Kind = LeaseKind

/** `expired`: the lease ran out without a regular renewal. `unknown`: the polls were too far apart to tell. */
export type Ending = 'released' | 'stopped-renewing' | 'expired' | 'revoked' | 'unknown'

/** The time for which one process held a key. */
export interface Term {
  readonly holder: string
  readonly token: number
  readonly startMs: number
  /** How many holders came and went between two polls, just before this one. */
  readonly unseen: number
  readonly partition?: number
  /** Absent while the key is held. */
  readonly end?: { readonly atMs: number; readonly how: Ending } | undefined
}

export type ProblemName = 'Key stuck' | 'No leader' | 'Run missed' | 'Leader keeps changing' | 'Renewals late'

export interface Problem {
  readonly name: ProblemName
  readonly key: string
  readonly detail: string
}

export interface Waiting {
  readonly count: number
  readonly sinceMs: number
  /** The first few, in queue order. */
  readonly holders: readonly string[]
}

export interface LastRun {
  readonly startMs: number
  readonly durationMs: number | undefined
  readonly holder: string
  readonly outcome: 'running' | 'ok' | 'failed' | 'interrupted' | 'given-up'
}

export interface Schedule {
  readonly lastRun: LastRun | undefined
  readonly nextMs: number | undefined
}

export interface Partitions {
  readonly count: number
  readonly owners: readonly { readonly holder: string; readonly partitions: readonly number[] }[]
  /** The partitions without an owner. */
  readonly moving: readonly number[]
}

/** A lock, an election, a schedule or a partitioned job. */
export interface Row {
  readonly key: string
  readonly kind: Kind
  /** Oldest first. */
  readonly holders: readonly { readonly holder: string; readonly sinceMs: number }[]
  readonly limit: number
  /** Undefined if the store keeps no queue. */
  readonly waiting: Waiting | undefined
  readonly isStopping: boolean
  readonly problems: readonly Problem[]
  readonly schedule?: Schedule | undefined
  readonly partitions?: Partitions | undefined
}

export interface RowWithTerms extends Row {
  readonly terms: readonly Term[]
}

/** The fields that every data response has. */
export interface Status {
  readonly store: string
  readonly nowMs: number
  /** When the store was read. Undefined during the first listing, when a list has only the keys read so far. */
  readonly polledMs: number | undefined
  /** The start of the history. */
  readonly sinceMs: number
  /** Why the last poll failed. */
  readonly error: string | undefined
}

export interface ListView extends Status {
  readonly counts: Readonly<Record<Kind, number>>
  readonly problems: readonly Problem[]
  readonly problemCount: number
  /** How many rows match the search and the filter. */
  readonly matches: number
  /** The time that the terms of each row cover. */
  readonly rangeMs: number
  readonly rows: readonly RowWithTerms[]
}

export interface KeyView extends Status {
  readonly row: RowWithTerms
  /** The lease of the oldest holder. An action has to name its token. */
  readonly lease: LeaseView | undefined
  /** The process that held a free key last. */
  readonly lastHolder: string | undefined
  readonly hasActions: boolean
}

export interface LeaseView {
  readonly token: number
  readonly ttlMs: number
  readonly expiresMs: number
  /** As JSON. */
  readonly meta: string | undefined
}

/** The header without which an action is refused. A form on another site cannot send it. */
export const ACTION_HEADER = 'x-holdfast-action'

/** The ranges of a timeline. */
export const RANGES_MS: readonly number[] = [20_000, 60_000, 600_000, 3_600_000, 86_400_000]

/** The range for a history of this length. A young history gets a short range, so that its bars are readable. */
export function rangeFor(knownMs: number): number {
  if (knownMs <= 20_000) return 20_000
  return [60_000, 600_000].find((ms) => knownMs <= 3 * ms) ?? 3_600_000
}
