// The record of an election, kept under the key `<name>#terms`, and the pure functions that change and read it.
import type { Json, LeaseRecord } from '../../protocol/contract.js'
import type { ElectionStatus, TermEnding, TermStatus } from '../health/status.js'
import {
  buildRecordThatFits,
  entriesWithTimestamp,
  stringOrUndefined,
  timestampOrUndefined,
} from '../health/stored-text.js'

export const TERMS_SUFFIX = '#terms'
/** A holder that fails sooner than this has not served the election or the partition. */
export const STABLE_TERM_MS = 10_000
/** A listing reads a lease before the records of its task. A record younger than this may be about a newer lease. */
export const JUST_WRITTEN_MS = 3_000

/** Times are milliseconds since 1970. */
export type StoredTerm = {
  readonly holder: string
  readonly token: number
  readonly startedAt: number
  readonly endedAt?: number
  readonly ending?: TermEnding
  readonly error?: string
}

/** The stored format. */
export type TermsRecord = {
  readonly of: 'election'
  /** Newest first. */
  readonly terms: readonly StoredTerm[]
  /** The end of the last term that did not fail at its start, or else the time of the first candidate. */
  readonly servedUntil: number
}

export function parseTermsRecord(value: Json): TermsRecord | undefined {
  const { of, terms, servedUntil } = Object(value) as TermsRecord
  if (of !== 'election') return undefined
  return {
    of,
    terms: entriesWithTimestamp<StoredTerm>(terms, 'startedAt'),
    servedUntil: timestampOrUndefined(servedUntil) ?? 0,
  }
}

export const failedAtStart = ({ ending, startedAt, endedAt = startedAt }: StoredTerm): boolean =>
  ending === 'failed' && endedAt - startedAt < STABLE_TERM_MS

/** Adds the start or the end of a term. Writes can arrive in any order, and more than once. */
export function withTerm(record: TermsRecord, term: StoredTerm): TermsRecord {
  const isSame = ({ token, startedAt }: StoredTerm): boolean => token === term.token && startedAt === term.startedAt
  if (term.ending === undefined && record.terms.some(isSame)) return record
  const terms = [term, ...record.terms.filter((other) => !isSame(other))].sort(newestFirst)
  const servedUntil = Math.max(record.servedUntil, failedAtStart(term) ? 0 : (term.endedAt ?? 0))
  return buildRecordThatFits(terms, (kept) => ({ ...record, terms: kept, servedUntil }))
}

/** Tokens are exact, but a store may start them anew after it has lost the key's record. */
const newestFirst = (a: StoredTerm, b: StoredTerm): number =>
  Math.abs(a.startedAt - b.startedAt) > 60_000 ? b.startedAt - a.startedAt : b.token - a.token

/** `lease` is the record of the election's own key, if that key is held. */
export function buildElectionStatus(
  key: string,
  lease: LeaseRecord | undefined,
  register: LeaseRecord | undefined,
): ElectionStatus {
  const record = parseTermsRecord(register?.meta ?? null)
  const stored = record?.terms ?? []
  const isFresh = register !== undefined && register.heldMs < JUST_WRITTEN_MS
  const terms = stored.map((term, index): TermStatus => {
    const isGoing = index === 0 && (term.token === lease?.token || isFresh)
    return {
      holder: String(term.holder),
      token: term.token,
      startMs: term.startedAt,
      endMs: timestampOrUndefined(term.endedAt) ?? stored[index - 1]?.startedAt,
      ending: (stringOrUndefined(term.ending) as TermEnding | undefined) ?? (isGoing ? undefined : 'died'),
      error: stringOrUndefined(term.error),
    }
  })
  const lastEnded = stored[terms.findIndex(({ ending }) => ending !== undefined)]
  const isFailing = lastEnded !== undefined && failedAtStart(lastEnded)
  const isStarting = terms[0] !== undefined && terms[0].ending === undefined
  const isServed = lease === undefined ? isStarting && !isFailing : lease.heldMs >= STABLE_TERM_MS || !isFailing
  // A leader that died has served until an unknown time. The start of the next term is the closest that is known.
  const diedMs = terms.find(({ ending }) => ending === 'died')?.endMs ?? 0
  const sinceMs = terms[0]?.ending === 'died' ? undefined : Math.max(record?.servedUntil ?? 0, diedMs)
  return {
    kind: 'leader',
    key,
    leader: lease && { holder: lease.holder, heldMs: lease.heldMs },
    terms,
    vacancy: isServed ? undefined : { sinceMs },
  }
}
