// The record of the partitions that fail, kept under the key `<name>#terms`, and the pure functions that change and read
// it. A store does not say since when a key is free, so a reader could not tell a failure from a move without it.
import type { Json, LeaseRecord } from '../../protocol/contract.js'
import { BACKOFF_MS_MAX } from '../backoff.js'
import { STABLE_TERM_MS, type StoredTerm } from '../election/terms-record.js'
import type { UnownedPartition } from '../health/status.js'
import {
  buildRecordThatFits,
  entriesWithTimestamp,
  stringOrUndefined,
  timestampOrUndefined,
} from '../health/stored-text.js'

/** A failing partition is tried again within two minutes. A failure after a longer time than this is a new one. */
const SAME_FAILURE_MS = 180_000

type Failing = {
  readonly partition: number
  readonly sinceAt: number
  readonly lastAt: number
  /** How long the last owner worked before it failed. */
  readonly termMs: number
  readonly holder: string
  readonly error?: string
}

/** The stored format. Times are milliseconds since 1970. */
export type FailuresRecord = {
  readonly of: 'partitions'
  /** Oldest first. */
  readonly failing: readonly Failing[]
  /** The end of the last term that did not fail within its first minute. */
  readonly servedUntil: number
}

export function parseFailuresRecord(value: Json): FailuresRecord | undefined {
  const { of, failing, servedUntil } = Object(value) as FailuresRecord
  if (of !== 'partitions') return undefined
  return {
    of,
    failing: entriesWithTimestamp<Failing>(failing, 'sinceAt'),
    servedUntil: timestampOrUndefined(servedUntil) ?? 0,
  }
}

/** Adds the end of an owner's term. */
export function withEndedTerm(value: Json, partition: number, term: StoredTerm): FailuresRecord {
  const record = parseFailuresRecord(value) ?? { of: 'partitions', failing: [], servedUntil: 0 }
  const { holder, error, startedAt, endedAt = startedAt } = term
  const recent = record.failing.filter(({ lastAt }) => endedAt - lastAt < SAME_FAILURE_MS)
  const others = recent.filter((entry) => entry.partition !== partition)
  const termMs = endedAt - startedAt
  if (term.ending !== 'failed' || termMs >= BACKOFF_MS_MAX)
    return { ...record, failing: others, servedUntil: Math.max(record.servedUntil, endedAt) }
  const sinceAt = recent.find((entry) => entry.partition === partition)?.sinceAt ?? endedAt
  const entry = { partition, sinceAt, lastAt: endedAt, termMs, holder, ...(error !== undefined && { error }) }
  const failing = [...others, entry]
  failing.sort((a, b) => a.sinceAt - b.sinceAt || a.partition - b.partition)
  return buildRecordThatFits(failing, (kept) => ({ ...record, failing: kept }))
}

/** Returns undefined if the partition is served. `lease` is the record of its key, if that key is held. */
export function detectUnownedPartition(
  partition: number,
  lease: LeaseRecord | undefined,
  record: FailuresRecord | undefined,
  nowMs: number,
): UnownedPartition | undefined {
  const entry = record?.failing.find((each) => each.partition === partition && nowMs - each.lastAt < SAME_FAILURE_MS)
  // After repeated failures, a new owner counts only when it has lasted clearly longer than the previous one.
  const provenMs = entry === undefined || entry.lastAt === entry.sinceAt ? 0 : entry.termMs + STABLE_TERM_MS
  if (lease !== undefined && lease.heldMs >= provenMs) return undefined
  return {
    partition,
    sinceMs: entry?.sinceAt,
    holder: stringOrUndefined(entry?.holder),
    error: stringOrUndefined(entry?.error),
  }
}
