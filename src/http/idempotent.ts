// `Idempotency-Key` for web-standard handlers: Request in, Response out.

import { InvalidArgumentError } from '../core/errors.js'
import type { Records } from '../idempotency/contract.js'
import type { RunInfo } from '../idempotency/options.js'
import { Gate, type IdempotentOptions, type Incoming, TOO_LARGE } from './gate.js'
import { readBounded, responseOf } from './problem.js'
import type { Captured } from './stored-response.js'

/** A web-standard handler. If the request needs no idempotency key, `run` is undefined. */
export type IdempotentHandler = (request: Request, run: RunInfo | undefined) => Response | Promise<Response>

/**
 * Handles the `Idempotency-Key` header for a web-standard handler, following draft-ietf-httpapi-idempotency-key-header.
 * The handler's response is stored, even if its status is 5xx. A repeated request gets the stored response, with
 * `Idempotency-Replayed: true`. A 4xx response is not stored, so a repeated request runs the handler again.
 *
 * Errors are sent as problem documents (RFC 9457):
 * - 400: the key is missing or malformed.
 * - 409, with Retry-After: the first request with this key is still running.
 * - 422: the key was used for a different request.
 * - 500: the outcome of the first request is unknown, for example because its handler threw.
 * - 503: the store is unreachable.
 *
 * The handler's second argument, `run`, describes this execution. Pass `run.key` to other services as their idempotency
 * key. The request body is buffered before the handler runs, up to `bodyBytesMax`.
 *
 * @example
 * ```ts
 * // userOf is your login: it checks the credentials, and returns the user's id.
 * const handle = idempotent(records, { scope: (request) => userOf(request.headers.get('authorization')) })
 * const handler = handle(async (request, run) => {
 *   const { amount } = (await request.json()) as { amount: number }
 *   const receipt = await charge(amount, { idempotencyKey: run?.key ?? '' })
 *   return Response.json(receipt, { status: 201 })
 * })
 * ```
 */
export function idempotent(
  records: Records,
  options: IdempotentOptions<Request>,
): (handler: IdempotentHandler) => (request: Request) => Promise<Response> {
  const gate = new Gate(records, options)
  return (handler) => async (request) => {
    let again = request
    const incoming = incomingOf(
      request,
      () => options.scope(request),
      async (bytesMax) => {
        const { bytes, request: copy } = await bufferBody(request, bytesMax)
        again = copy
        return bytes
      },
    )
    const result = await gate.handle(incoming, async (run) => capture(await handler(again, run), gate.responseBytesMax))
    return result === undefined ? await handler(request, undefined) : responseOf(result)
  }
}

/** Reads the body, and returns a copy of the request from which the handler can read it again. */
export async function bufferBody(
  request: Request,
  bytesMax: number,
): Promise<{ bytes: Uint8Array | typeof TOO_LARGE; request: Request }> {
  const { body, bodyUsed, headers } = request
  if (bodyUsed) {
    throw new InvalidArgumentError(
      'request.body',
      body,
      'must be unread: use request.clone() in code that reads it earlier',
    )
  }
  const isLong = Number(headers.get('content-length') ?? 0) > bytesMax
  const { bytes, rest } = isLong ? { bytes: new Uint8Array(), rest: body } : await readBounded(body, bytesMax)
  if (isLong || rest) {
    rest?.cancel().catch(() => {})
    return { bytes: TOO_LARGE, request }
  }
  return { bytes, request: body === null ? request : new Request(request, { body: bytes as Uint8Array<ArrayBuffer> }) }
}

export function incomingOf(
  request: Request,
  scope: () => string | Promise<string>,
  body: (bytesMax: number) => Promise<unknown>,
): Incoming {
  const { pathname, search } = new URL(request.url)
  return {
    method: request.method,
    target: pathname + search,
    contentType: request.headers.get('content-type') ?? '',
    header: (name) => request.headers.get(name) ?? undefined,
    body,
    scope,
    onDisconnect: (listener) =>
      request.signal.aborted ? listener() : request.signal.addEventListener('abort', listener),
  }
}

/** Reads a handler's response up to the size limit. */
export async function capture(response: Response, bytesMax: number): Promise<Captured> {
  const { bytes, rest } = await readBounded(response.body, bytesMax)
  // The server adds `content-length` when it sends a buffered body. Clients refuse a response that has both
  // `content-length` and `transfer-encoding`.
  const headers = [...response.headers].filter(([name]) => name !== 'transfer-encoding')
  return { status: response.status, headers, body: bytes, rest }
}
