// Formats leases for `ls`, `show`, `watch` and `revoke`.
import type { LeaseRecord } from '../../index.js'
import type { HolderRecord } from '../../protocol/contract.js'
import { escapeName, roughDuration } from '../text.js'

const NAMES_MAX = 3

/** The current holders, oldest first. */
export function currentHolders(record: LeaseRecord | null): readonly HolderRecord[] {
  return record?.state === 'held' ? (record.holders ?? [{ ...record, limit: 1 }]) : []
}

export function formatHolderNames(record: LeaseRecord): string {
  const names = currentHolders(record).map(({ holder }) => escapeName(holder))
  return (
    names.slice(0, NAMES_MAX).join(', ') + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : '')
  )
}

/** Leaves out the claims, because a reader of the output could use a claim to release the holder's lease. */
export function recordAsJson({ claim: _claim, holders, ...record }: LeaseRecord): object {
  return { ...record, holders: holders?.map(({ claim: _secret, ...holder }) => holder) }
}

export function formatTimeLeft({ state, remainingMs, revoked }: LeaseRecord): string {
  return state === 'free' ? 'free' : `${roughDuration(remainingMs)}${revoked ? ' (revoked)' : ''}`
}

export const formatWaiters = (record: LeaseRecord): string =>
  record.waiters.length === 0 ? '-' : record.waiters.map(({ holder }) => escapeName(holder)).join(', ')
