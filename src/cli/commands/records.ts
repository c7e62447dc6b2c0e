// Formats leases for `ls`, `show`, `watch` and `revoke`.
import type { LeaseRecord } from '../../index.js'
import type { HolderRecord } from '../../protocol/contract.js'
import { roughDuration, shownName } from '../text.js'

const NAMES_MAX = 3

/** The current holders, oldest first. */
export function holdersOf(record: LeaseRecord | null): readonly HolderRecord[] {
  return record?.state === 'held' ? (record.holders ?? [{ ...record, limit: 1 }]) : []
}

/** Names the first holders, for a message of one line. */
export function holderNames(record: LeaseRecord): string {
  const names = holdersOf(record).map(({ holder }) => shownName(holder))
  return (
    names.slice(0, NAMES_MAX).join(', ') + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : '')
  )
}

/** Leaves out the claims, because a reader of the output could use a claim to release the holder's lease. */
export function recordAsJson({ claim: _claim, holders, ...record }: LeaseRecord): object {
  return { ...record, holders: holders?.map(({ claim: _secret, ...holder }) => holder) }
}

export function leftOf({ state, remainingMs, revoked }: LeaseRecord): string {
  return state === 'free' ? 'free' : `${roughDuration(remainingMs)}${revoked ? ' (revoked)' : ''}`
}

export const waitingOf = (record: LeaseRecord): string =>
  record.waiters.length === 0 ? '-' : record.waiters.map(({ holder }) => shownName(holder)).join(', ')
