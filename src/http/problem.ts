// Builds the middlewares' error responses as problem documents (RFC 9457), in a form that every framework can send.
import { prependBytes } from './byte-streams.js'

export interface PlainResponse {
  readonly status: number
  readonly headers: readonly (readonly [string, string])[]
  readonly body: Uint8Array
}

export interface ProblemDetails {
  readonly status: number
  readonly code: string
  readonly title: string
  readonly detail: string
  readonly retryAfterSeconds?: number
}

const encoder = new TextEncoder()

export function buildProblemResponse({
  status,
  code,
  title,
  detail,
  retryAfterSeconds,
}: ProblemDetails): PlainResponse {
  const type = `urn:holdfast:${code.toLowerCase().replaceAll('_', '-')}`
  const headers: [string, string][] = [
    ['content-type', 'application/problem+json'],
    ['cache-control', 'no-store'],
  ]
  if (retryAfterSeconds !== undefined) headers.push(['retry-after', String(retryAfterSeconds)])
  return { status, headers, body: encoder.encode(JSON.stringify({ type, title, status, detail, code })) }
}

/** `rest` is the part of the body that was not buffered. It is streamed after `body`. */
export function toWebResponse(
  response: PlainResponse & { readonly rest?: ReadableStream<Uint8Array> | undefined },
): Response {
  const { status, headers, body, rest } = response
  const bytes = body.length === 0 ? null : (body as Uint8Array<ArrayBuffer>) // 204 and 304 require a null body
  const content = rest === undefined ? bytes : prependBytes(body, rest)
  // The headers are passed to the constructor, not set afterwards. Otherwise the Response class of @hono/node-server
  // adds a content type.
  return new Response(content, { status, headers: headers.map(([name, value]): [string, string] => [name, value]) })
}
