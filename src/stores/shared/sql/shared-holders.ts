// How Postgres and MySQL store a key that is held with a `limit`, and so can have several holders. Each holder has a
// row in a separate table of holders. The key's own row has the placeholder SHARED as its claim, and expires when the
// last holder does. Some statements read only the key's row, for example the routines of schema version 1. The
// placeholder shows them that the key is held. When the key's row has any other claim, the rows of its holders are
// ignored.
import type { HolderRecord, LeaseRecord } from '../../../protocol/contract.js'

export const SHARED_CLAIM = '(shared)'

export interface HolderRow extends HolderRecord {
  readonly revoked: boolean
}

/** Completes the record of a key's row with its unexpired holders, which are given oldest first. */
export function withHolders(record: LeaseRecord, rows: readonly HolderRow[]): LeaseRecord {
  if (record.claim !== SHARED_CLAIM) return record
  if (rows[0] === undefined) return { ...record, claim: '' }
  const { holder, claim, heldMs, meta, revoked } = rows[0]
  const holders = rows.map(({ revoked: _, ...shown }) => shown)
  return { ...record, holder, claim, heldMs, meta, revoked: revoked || record.revoked, holders }
}
