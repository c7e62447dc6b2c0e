// How Postgres and MySQL store a key that is held with a `limit`. Each holder has a row in a table of holders. The
// key's own row has the claim SHARED and the latest expiry of these holders. So a statement that reads only that row
// sees a held key, as do the routines of schema version 1. Rows of holders count only while the key's row has that
// claim.
import type { HolderRecord, LeaseRecord } from '../../../protocol/contract.js'

export const SHARED = '(shared)'

export interface HolderRow extends HolderRecord {
  readonly revoked: boolean
}

/** Completes the record of a key's row with its unexpired holders, which are given oldest first. */
export function withHolders(record: LeaseRecord, rows: readonly HolderRow[]): LeaseRecord {
  if (record.claim !== SHARED) return record
  if (rows[0] === undefined) return { ...record, claim: '' }
  const { holder, claim, heldMs, meta, revoked } = rows[0]
  const holders = rows.map(({ revoked: _, ...shown }) => shown)
  return { ...record, holder, claim, heldMs, meta, revoked: revoked || record.revoked, holders }
}
