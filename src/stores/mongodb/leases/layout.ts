// How the state of a key is stored in its document. The state is one JSON string, so that neither the names in `meta`
// nor the client's options for numbers can change it.
import type { AcquireRequest, RenewRequest } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import type { Document } from '../driver/client.js'
import type { DocumentLayout } from '../driver/documents.js'
import { toMicroseconds } from '../driver/prune.js'

export const STORE_RULES: protocol.StoreRules = {
  nextToken: (previous, _floor, nowMs) => protocol.microsecondToken(previous, 0, toMicroseconds(nowMs)),
  endedRetentionMs: protocol.ENDED_RETENTION_MS,
}

const storedState = ({ state }: Document): protocol.KeyState =>
  typeof state === 'string' ? JSON.parse(state) : protocol.emptyKeyState()

/** What the fast path stores as `request`. */
type StoredRequest = { readonly acquire: Omit<AcquireRequest, 'key'> } | { readonly renew: Omit<RenewRequest, 'key'> }

/** The update that stores a request, with its time of arrival. */
export const buildRequestUpdate = (request: StoredRequest, fields: object): Document => ({
  $set: { ...fields, busy: true, request: JSON.stringify(request) },
  $currentDate: { stamp: true, requestedAt: true },
})

/**
 * The fast path does not know the server's time in advance. So it stores a request and its time of arrival, instead of
 * the resulting state. Every reader applies the request to the stored state, and gets the same result. The next swap
 * removes the request.
 */
export function applyStoredRequest(document: Document): protocol.KeyTransition<unknown> {
  const request: StoredRequest = JSON.parse(String(document.request))
  const [state, nowMs] = [storedState(document), Number(document.requestedAt)]
  if ('renew' in request) return protocol.renew(state, request.renew, nowMs)
  return protocol.acquire(state, { ...request.acquire, key: String(document._id) }, nowMs, STORE_RULES)
}

export const LEASE_LAYOUT: DocumentLayout<protocol.KeyState> = {
  format: 'holdfast lease 1',
  decode: (document) => (document.request ? applyStoredRequest(document).state : storedState(document)),
  encode: (state, nowMs) => ({
    state: JSON.stringify(state),
    request: null,
    // The fast path tests these two fields on the server.
    busy: !protocol.isForgettable(state, nowMs),
    lastEnded: state.lastEnded,
  }),
}
