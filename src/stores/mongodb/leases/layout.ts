// The fields in which a key's document stores its lease:
// - `state`: the holders and waiters, as one JSON string, so that neither the property names in the user's `meta` nor
//   the client's options for numbers can change it.
// - `request`, `requestedAt`: an acquire or renewal that has yet to be applied to `state`, and when it arrived.
// - `busy`, `lastEnded`: derived from the state, so that the filter in fast-path.ts can test them on the server.
import type { AcquireRequest, RenewRequest } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import type { Document } from '../driver/client.js'
import type { DocumentLayout } from '../driver/documents.js'
import { toMicroseconds } from '../driver/prune.js'

export const STORE_RULES: protocol.StoreRules = {
  nextToken: (previousToken, _floor, nowMs) => protocol.microsecondToken(previousToken, 0, toMicroseconds(nowMs)),
  endedRetentionMs: protocol.ENDED_RETENTION_MS,
}

const parseStoredState = ({ state }: Document): protocol.KeyState =>
  typeof state === 'string' ? JSON.parse(state) : protocol.emptyKeyState()

type StoredRequest = { readonly acquire: Omit<AcquireRequest, 'key'> } | { readonly renew: Omit<RenewRequest, 'key'> }

export const buildRequestUpdate = (request: StoredRequest, extraFields: object): Document => ({
  $set: { ...extraFields, busy: true, request: JSON.stringify(request) },
  $currentDate: { stamp: true, requestedAt: true },
})

/**
 * The fast path does not know the server's time in advance. So it stores a request and its time of arrival, instead of
 * the resulting state. Every reader applies the request to the stored state, and gets the same result. The next write
 * through `encode` removes the request.
 */
export function applyStoredRequest(document: Document): protocol.KeyTransition<unknown> {
  const request: StoredRequest = JSON.parse(String(document.request))
  const [state, requestedAtMs] = [parseStoredState(document), Number(document.requestedAt)]
  if ('renew' in request) return protocol.renew(state, request.renew, requestedAtMs)
  return protocol.acquire(state, { ...request.acquire, key: String(document._id) }, requestedAtMs, STORE_RULES)
}

export const LEASE_LAYOUT: DocumentLayout<protocol.KeyState> = {
  format: 'holdfast lease 1',
  decode: (document) => (document.request ? applyStoredRequest(document).state : parseStoredState(document)),
  encode: (state, nowMs) => ({
    state: JSON.stringify(state),
    request: null,
    busy: !protocol.isForgettable(state, nowMs),
    lastEnded: state.lastEnded,
  }),
}
