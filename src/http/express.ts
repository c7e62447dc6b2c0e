// The `Idempotency-Key` middleware for Express 4 and 5. It records the handler's response first and sends it
// afterwards. Otherwise a client could receive the response and repeat its request before there is a record to replay.
// The types are structural: Express is not imported.

import { InvalidArgumentError } from '../core/errors.js'
import type { Records } from '../idempotency/contract.js'
import type { RunInfo } from '../idempotency/options.js'
import { BufferedResponse } from './buffered-response.js'
import { onRouteError } from './express-errors.js'
import type { ExpressRequest, ExpressResponse } from './express-types.js'
import { Gate, type IdempotentOptions, type Incoming, NoResponse } from './gate.js'
import { groupHeaders, hasBody, isUnread, limitSize, nodeIncoming, peek } from './node-request.js'
import { filesIn, type UploadedFile } from './payload.js'
import type { Captured } from './stored-response.js'
import { warnUnprotected } from './unprotected.js'

/**
 * Handles `Idempotency-Key` for the handlers that follow, as `idempotent` does. The request's fingerprint covers the
 * body and the files that earlier parsers have read. The size limits of those parsers apply. If no parser has read the
 * body, the middleware buffers up to `bodyBytesMax` bytes, and later handlers can still read the body. The handler can
 * read the `RunInfo` (key, token, attempt) from `res.locals.run`.
 *
 * @example
 * ```ts
 * import express from 'express'
 * const app = express()
 * app.use(express.json())
 * // userOf is your login: it checks the credentials, and returns the user's id.
 * app.post('/payments', expressIdempotent(records, { scope: (req) => userOf(req.headers.authorization) }))
 * app.post('/payments', async (req, res) => {
 *   const { key } = res.locals.run
 *   res.status(201).json(await charge(req.body.amount, { idempotencyKey: key }))
 * })
 * ```
 */
export function expressIdempotent<Request extends ExpressRequest = ExpressRequest>(
  records: Records,
  options: IdempotentOptions<Request>,
): (req: Request, res: ExpressResponse, next: (error?: unknown) => void) => Promise<void> {
  const gate = new Gate(records, options)
  return async (req, res, next) => {
    const progress: Progress = { isEnding: hasResponded(res) }
    try {
      await respond(req, res, next, progress)
    } catch (error) {
      // Express 4 ignores a middleware's promise, so a rejection would end the process. Once the headers are sent,
      // Express answers `next(error)` by closing the connection. That is right only if the response would never end:
      // otherwise it cuts off the body, or the connection's next request.
      if (willFinish(res, progress)) gate.report(error)
      else next(error)
    }
  }

  async function respond(req: Request, res: ExpressResponse, next: () => void, progress: Progress): Promise<void> {
    const incoming: Incoming = {
      ...nodeIncoming(req, res),
      target: req.originalUrl,
      body: (bytesMax) => bodyOf(req, bytesMax),
      files: () => filesOf(req),
      scope: () => options.scope(req),
    }
    if (res.headersSent && res.statusCode < 300 && gate.protects(incoming)) {
      warnUnprotected(
        gate.clock,
        'expressIdempotent ran after the response was sent, so a retry runs the handler again',
        'Put the middleware before the handler: app.post(path, login, idempotent, handler)',
      )
    }
    if (gate.protects(incoming)) watchEnd(res, progress)
    let result: Captured | undefined
    try {
      result = await gate.handle(incoming, (run) => {
        res.locals.run = run satisfies RunInfo
        const buffer = new BufferedResponse(res, gate.responseBytesMax)
        progress.buffer = buffer
        onRouteError(req, () => buffer.markFailed())
        next()
        return buffer.captured
      })
    } catch (error) {
      if (error instanceof NoResponse) return progress.buffer?.restore() // the client has disconnected
      progress.buffer?.drop()
      throw error
    }
    if (result === undefined) return next()
    const { buffer } = progress
    if (buffer !== undefined && !buffer.isReplaced(result)) return buffer.release()
    buffer?.drop()
    const { status, headers, body } = result
    for (const [name, values] of groupHeaders(headers)) res.setHeader(name, values)
    res.statusCode = status // only after setHeader, which throws if other code has responded
    ;(res.end as (body: Uint8Array) => void)(body)
  }
}

/** How far the response to one request has come. */
interface Progress {
  /** Set when the handler starts. */
  buffer?: BufferedResponse
  /** Whether the response's end is on its way to Node. An end that is still in the buffer does not count. */
  isEnding: boolean
}

/**
 * Whether earlier code has sent a response with its own body, which may still be inside a middleware for compression or
 * sessions. An error or a redirect does not leave its body to the handler, and `res.send` derives an ETag from its body.
 */
function hasResponded(res: ExpressResponse): boolean {
  return res.headersSent && (res.statusCode >= 300 || res.getHeaders().etag !== undefined)
}

/**
 * While the store is slow, other code can respond, such as a timeout middleware. `writableEnded` can miss that, because
 * middlewares for compression and sessions pass the call of `end` on to Node later.
 */
function watchEnd(res: ExpressResponse, progress: Progress): void {
  const { end } = res
  res.end = (...args) => {
    const result = end.apply(res, args)
    progress.isEnding = true
    return result
  }
}

/** Whether the client gets a whole response without any further action of the middleware. */
function willFinish(res: ExpressResponse & { readonly writableEnded?: boolean }, progress: Progress): boolean {
  return res.writableEnded === true || progress.isEnding || progress.buffer?.isStreaming === true
}

const filesOf = (req: ExpressRequest): UploadedFile[] => {
  const { file, files } = req as { file?: unknown; files?: unknown }
  return [...filesIn(file), ...filesIn(files)]
}

async function bodyOf(req: ExpressRequest, bytesMax: number): Promise<unknown> {
  const { body } = req
  // Express 4 sets the body to {} when no parser has read it.
  const isEmpty = body === undefined || (typeof body === 'object' && body !== null && Object.keys(body).length === 0)
  if (isEmpty && isUnread(req)) return await peek(req, bytesMax)
  if (body === undefined && hasBody(req) && filesOf(req).length === 0) {
    const expected = 'is missing, but the request was already read: put this middleware before the one that reads it'
    throw new InvalidArgumentError('req.body', body, expected)
  }
  return limitSize(body, bytesMax)
}
