// Reads the HTTP responses of an API server: text, the lines of a watch, or an error with a Status body.

/** A streamed response body. */
export type Body = AsyncIterable<Uint8Array>

/** An unsuccessful response, with the fields that errors of Kubernetes clients have. */
export class ApiError extends Error {
  readonly code: number
  readonly body: string
  readonly headers: Readonly<Record<string, unknown>>

  constructor(code: number, body: string, headers: Readonly<Record<string, unknown>>) {
    super(`the API server answered ${code}`)
    this.name = 'ApiError'
    this.code = code
    this.body = body
    this.headers = headers
  }
}

export async function readText(body: Body): Promise<string> {
  const decoder = new TextDecoder()
  let text = ''
  for await (const chunk of body) text += decoder.decode(chunk, { stream: true })
  return text + decoder.decode()
}

/** Calls `onLine` with each line. A chunk of the body may end within a line or within a character. */
export async function readLines(body: Body, onLine: (line: string) => void): Promise<void> {
  const decoder = new TextDecoder()
  let rest = ''
  for await (const chunk of body) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) if (line.trim() !== '') onLine(line)
  }
}
