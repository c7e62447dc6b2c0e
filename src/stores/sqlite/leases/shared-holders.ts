// Stores the holders of a key with a `limit` in the key's row. The row looks like one exclusive lease that lasts until
// the last holder expires, with the list of holders in `meta`. So the fast path needs no extra condition, and versions
// of Holdfast without `limit` can use the same file: they see a held key and wait.
import type { KeyState } from '../../../protocol/protocol.js'

/** The claim in the row of a key with shared holders. The client's random claims never contain a `#`. */
export const SHARED_CLAIM = '#shared'

export function packShared(state: KeyState): KeyState {
  if (state.shared.length === 0) return state
  const expiresMs = Math.max(...state.shared.map((holder) => holder.expiresMs))
  return { ...state, claim: SHARED_CLAIM, expiresMs, meta: { meta: state.meta, shared: state.shared } }
}

export function unpackShared(row: KeyState): KeyState {
  if (row.claim !== SHARED_CLAIM) return row
  const { meta, shared } = row.meta as Pick<KeyState, 'meta' | 'shared'>
  // A version of Holdfast without `limit` sets `revoked` only on the row, so that flag applies to all holders.
  const holders = row.revoked ? shared.map((holder) => ({ ...holder, revoked: true })) : shared
  return { ...row, claim: '', expiresMs: 0, revoked: false, meta, shared: holders }
}
