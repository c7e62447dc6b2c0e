// The connection options that the store and the fence share. Both call etcd's HTTP/JSON API with `fetch`.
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

export interface ConnectionSettings {
  /** The URL of the API at each endpoint. */
  readonly urls: readonly string[]
  readonly fetch: EtcdFetch
  readonly login: { readonly name: string; readonly password: string | undefined } | undefined
}

export function resolveConnectionSettings({
  endpoints,
  fetch: customFetch,
  user,
  password,
}: EtcdConnection): ConnectionSettings {
  if (customFetch !== undefined && typeof customFetch !== 'function') {
    throw new InvalidArgumentError('fetch', customFetch, 'must be a function with the signature of fetch')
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
    urls: toApiUrls(endpoints),
    fetch: customFetch ?? ((url, init) => fetch(url, init)),
    login: user === undefined ? undefined : { name: user, password },
  }
}

const HTTP_HOST_AND_PATH = /^https?:\/\/[^/?#@]+(\/[^?#]*)?$/
/** The lookbehind lets a match start only at the first of several slashes. */
const TRAILING_SLASHES = /(?<!\/)\/+$/

/** Turns `http://host:2379/` into `http://host:2379/v3`. An endpoint that already ends with a version keeps it. */
function toApiUrls(endpoints: unknown): readonly string[] {
  const requirement = 'must be a list of the client URLs of the members, such as ["http://127.0.0.1:2379"]'
  if (!Array.isArray(endpoints) || endpoints.length === 0) {
    throw new InvalidArgumentError('endpoints', endpoints, requirement)
  }

  return endpoints.map((endpoint: unknown) => {
    if (typeof endpoint !== 'string' || !HTTP_HOST_AND_PATH.test(endpoint) || !URL.canParse(endpoint)) {
      throw new InvalidArgumentError('endpoints', endpoint, `${requirement}, without credentials or a query string`)
    }
    const baseUrl = endpoint.replace(TRAILING_SLASHES, '')
    return /\/v3(alpha|beta)?$/.test(baseUrl) ? baseUrl : `${baseUrl}/v3`
  })
}
