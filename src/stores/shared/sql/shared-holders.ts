// How Postgres and MySQL store a key that is held with a `limit`, and so can have several holders.
//
// Each holder has a row in a separate table. The key's own row expires when the last holder does, and has the
// placeholder `SHARED_CLAIM` instead of a claim (the id of one lease). So statements that read only that row, such as
// the routines of schema version 1, still see the key as held. With any other claim, the holders' rows are ignored.
import type { HolderRecord, LeaseRecord } from '../../../protocol/contract.js'

export const SHARED_CLAIM = '(shared)'

export interface HolderRow extends HolderRecord {
  readonly revoked: boolean
}

/** Completes the record of a key's row with its unexpired holders, which are given oldest first. */
export function withHolders(record: LeaseRecord, rows: readonly HolderRow[]): LeaseRecord {
  if (record.claim !== SHARED_CLAIM) return record
  const [oldestHolder] = rows
  if (oldestHolder === undefined) return { ...record, claim: '' }

  const { holder, claim, heldMs, meta, revoked } = oldestHolder
  const holders = rows.map(({ revoked: _, ...holderRecord }) => holderRecord)
  return { ...record, holder, claim, heldMs, meta, revoked: revoked || record.revoked, holders }
}
