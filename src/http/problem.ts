// Builds responses, including problem documents (RFC 9457), and reads their bodies within a size limit.

/** A response in a form that is independent of the framework. */
export interface Answer {
  readonly status: number
  readonly headers: readonly (readonly [string, string])[]
  readonly body: Uint8Array
}

/** The content of a problem document. */
export interface Problem {
  readonly status: number
  /** The machine-readable name of the problem, such as `KEY_MISSING`. The document's `type` is derived from it. */
  readonly code: string
  readonly title: string
  readonly detail: string
  /** The value of the Retry-After header. */
  readonly retryAfterSeconds?: number
}

const encoder = new TextEncoder()

export function problemAnswer({ status, code, title, detail, retryAfterSeconds }: Problem): Answer {
  const type = `urn:holdfast:${code.toLowerCase().replaceAll('_', '-')}`
  const headers: [string, string][] = [
    ['content-type', 'application/problem+json'],
    ['cache-control', 'no-store'],
  ]
  if (retryAfterSeconds !== undefined) headers.push(['retry-after', String(retryAfterSeconds)])
  return { status, headers, body: encoder.encode(JSON.stringify({ type, title, status, detail, code })) }
}

/** The answer as a web-standard Response. */
export function responseOf(answer: Answer & { readonly rest?: ReadableStream<Uint8Array> | undefined }): Response {
  const { status, headers, body, rest } = answer
  const bytes = body.length === 0 ? null : (body as Uint8Array<ArrayBuffer>) // 204 and 304 require a null body
  const content = rest === undefined ? bytes : prependBytes(body, rest)
  // The headers are passed to the constructor, not set afterwards. Otherwise the Response class of @hono/node-server
  // adds a content type.
  return new Response(content, { status, headers: headers.map(([name, value]): [string, string] => [name, value]) })
}

/** Returns a stream of the bytes already read, followed by the unread rest. */
export function prependBytes(start: Uint8Array, rest: ReadableStream<Uint8Array>): ReadableStream<Uint8Array> {
  const reader = rest.getReader()
  let begun = false
  return new ReadableStream({
    async pull(controller) {
      if (!begun) {
        begun = true
        controller.enqueue(start)
        return
      }
      const { done, value } = await reader.read()
      if (done) controller.close()
      else controller.enqueue(value)
    },
    cancel: (reason) => reader.cancel(reason),
  })
}

/** Reads a body until it ends or exceeds `bytesMax`. If the body is too long, `rest` is its unread part. */
export async function readBounded(
  body: ReadableStream<Uint8Array> | null,
  bytesMax: number,
): Promise<{ bytes: Uint8Array; rest: ReadableStream<Uint8Array> | undefined }> {
  const chunks: Uint8Array[] = []
  let length = 0
  const reader = body?.getReader()
  while (reader !== undefined) {
    const { done, value } = await reader.read()
    if (done) break
    chunks.push(value)
    length += value.length
    if (length <= bytesMax) continue
    reader.releaseLock()
    return { bytes: concat(chunks, length), rest: body ?? undefined }
  }
  return { bytes: concat(chunks, length), rest: undefined }
}

export function concat(chunks: readonly Uint8Array[], length: number): Uint8Array {
  const [first] = chunks
  if (chunks.length === 1 && first !== undefined) return first
  const all = new Uint8Array(length)
  let at = 0
  for (const chunk of chunks) {
    all.set(chunk, at)
    at += chunk.length
  }
  return all
}
