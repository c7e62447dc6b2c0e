// Stores the holders of a shared key in the key's single row. A key is shared if it was acquired with a `limit` above
// 1, which allows several holders at once.
//
// The list of holders goes into `meta`. The other columns describe one exclusive lease that lasts until the last holder
// expires. Code that knows only exclusive leases therefore sees a held key, and does not grant it. The statements in
// fast-path.ts rely on that.
//
// The whole list is rewritten, so an acquire takes longer the more holders the key has.
import type { KeyState } from '../../../protocol/protocol.js'

/** Marks a shared key, in the column for the holder's random id (its claim). Real claims never contain a `#`. */
export const SHARED_CLAIM = '#shared'

export function packSharedHolders(state: KeyState): KeyState {
  if (state.shared.length === 0) return state
  const expiresMs = Math.max(...state.shared.map((holder) => holder.expiresMs))
  return { ...state, claim: SHARED_CLAIM, expiresMs, meta: { meta: state.meta, shared: state.shared } }
}

export function unpackSharedHolders(row: KeyState): KeyState {
  if (row.claim !== SHARED_CLAIM) return row
  const { meta, shared } = row.meta as Pick<KeyState, 'meta' | 'shared'>
  // A stored row can have its `revoked` column set while the list is unchanged. That column revokes every holder.
  const holders = row.revoked ? shared.map((holder) => ({ ...holder, revoked: true })) : shared
  return { ...row, claim: '', expiresMs: 0, revoked: false, meta, shared: holders }
}

export function extendSharedHolders(metaJson: string, byMs: number): string {
  try {
    const { meta, shared } = JSON.parse(metaJson) as Pick<KeyState, 'meta' | 'shared'>
    return JSON.stringify({ meta, shared: shared.map((holder) => ({ ...holder, expiresMs: holder.expiresMs + byMs })) })
  } catch {
    return metaJson // A damaged row must fail only the calls for its own key.
  }
}
