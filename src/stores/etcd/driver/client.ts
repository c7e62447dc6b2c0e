// How to reach etcd: the options that the store and the fence share, and their checks.
import { InvalidArgumentError } from '../../../core/errors.js'

/** The part of `fetch` that the store uses. Pass your own to configure TLS. */
export type EtcdFetch = (
  url: string,
  init: {
    readonly method: 'POST'
    readonly headers: Record<string, string>
    readonly body: string
    readonly signal: AbortSignal
  },
) => Promise<{
  readonly status: number
  /** Scheduled tasks need the server's time, which the store reads from the Date header. */
  readonly headers?: unknown
  text(): Promise<string>
  readonly body: AsyncIterable<Uint8Array> | ReadableStream<Uint8Array> | null
}>

/** How to reach etcd. */
export interface EtcdConnection {
  /**
   * The client URLs of the etcd servers, such as `http://10.0.0.1:2379`. They are tried in turn. If etcd is behind a
   * proxy, include the path under which the proxy serves etcd: `https://proxy.example/etcd`.
   */
  readonly endpoints: readonly string[]
  /**
   * Default: the global `fetch`. For client certificates, pass a `fetch` with its own dispatcher or agent. Your `fetch`
   * must not retry requests, because a retry could run a fenced transaction twice.
   */
  readonly fetch?: EtcdFetch
  readonly user?: string
  readonly password?: string
}

/** The checked options. */
export interface ConnectionSettings {
  /** The URL of the API at each endpoint. */
  readonly urls: readonly string[]
  readonly fetch: EtcdFetch
  readonly login: { readonly name: string; readonly password: string | undefined } | undefined
}

/** Throws InvalidArgumentError for invalid options. */
export function resolveConnectionSettings({
  endpoints,
  fetch: own,
  user,
  password,
}: EtcdConnection): ConnectionSettings {
  if (own !== undefined && typeof own !== 'function') {
    throw new InvalidArgumentError('fetch', own, 'must be a function with the signature of fetch')
  }
  if ((user === undefined) !== (password === undefined)) {
    throw new InvalidArgumentError('user', user, 'and password must be set together')
  }
  if (user !== undefined && (typeof user !== 'string' || user === '')) {
    throw new InvalidArgumentError('user', user, 'must be a non-empty string')
  }
  if (password !== undefined && typeof password !== 'string') {
    throw new InvalidArgumentError('password', typeof password, 'must be a string')
  }
  return {
    urls: urlsOf(endpoints),
    fetch: own ?? ((url, init) => fetch(url, init)),
    login: user === undefined ? undefined : { name: user, password },
  }
}

/** The API is below `/v3`, unless the endpoint itself ends with a version. */
function urlsOf(endpoints: unknown): readonly string[] {
  const expected = 'must be a list of the client URLs of the members, such as ["http://127.0.0.1:2379"]'
  if (!Array.isArray(endpoints) || endpoints.length === 0) {
    throw new InvalidArgumentError('endpoints', endpoints, expected)
  }
  return endpoints.map((endpoint: unknown) => {
    if (typeof endpoint !== 'string' || !/^https?:\/\/[^/?#@]+(\/[^?#]*)?$/.test(endpoint) || !URL.canParse(endpoint)) {
      throw new InvalidArgumentError('endpoints', endpoint, `${expected}, without credentials or a query string`)
    }
    const base = endpoint.replace(/(?<!\/)\/+$/, '')
    return /\/v3(alpha|beta)?$/.test(base) ? base : `${base}/v3`
  })
}
