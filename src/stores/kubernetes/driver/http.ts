// Reads the HTTP responses of an API server: text, or an error with a Status body.

export type ResponseBody = AsyncIterable<Uint8Array>

/** An unsuccessful response, with the fields that errors of Kubernetes clients have. */
export class ApiError extends Error {
  readonly code: number
  readonly body: string
  readonly headers: Readonly<Record<string, unknown>>

  constructor(code: number, body: string, headers: Readonly<Record<string, unknown>>) {
    super(`the API server responded with ${code}`)
    this.name = 'ApiError'
    this.code = code
    this.body = body
    this.headers = headers
  }
}

export async function readText(body: ResponseBody): Promise<string> {
  const decoder = new TextDecoder()
  let text = ''
  for await (const chunk of body) text += decoder.decode(chunk, { stream: true })
  return text + decoder.decode()
}
