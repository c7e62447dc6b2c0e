// The request and the response of Express, typed structurally so that Express is not imported.

/** The members of an Express request that the middleware uses. */
export interface ExpressRequest {
  readonly method: string
  readonly originalUrl: string
  readonly headers: Readonly<Record<string, string | string[] | undefined>>
  /** The result of an earlier body parser. */
  // biome-ignore lint/suspicious/noExplicitAny: later handlers of a route inherit this type, which is `any` in Express
  body?: any
  readonly readableEnded?: boolean
}

/** The members of an Express response that the middleware uses. */
export interface ExpressResponse {
  statusCode: number
  readonly headersSent: boolean
  write(...args: never[]): boolean
  end(...args: never[]): unknown
  writeHead(...args: never[]): unknown
  flushHeaders(): void
  setHeader(name: string, value: string | number | readonly string[]): unknown
  getHeaders(): Readonly<Record<string, string | number | string[] | undefined>>
  removeHeader(name: string): void
  once(event: 'close', listener: () => void): unknown
  // biome-ignore lint/suspicious/noExplicitAny: as in Express, for the same reason
  locals: Record<string, any>
}
