// `holdfast/kubernetes/in-cluster`: a small Lease client for use in a pod. It needs only the mounted service account
// and built-in modules that Node, Bun and Deno have.
import { readFileSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { Agent, type RequestOptions, request } from 'node:https'
import { join } from 'node:path'
import { type Clock, systemClock } from '../../core/clock.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { checkOptions } from '../../core/options.js'
import { readLines } from '../shared/lines.js'
import type { KubernetesLease, KubernetesLeaseList, KubernetesLeases, KubernetesWatch } from './driver/client.js'
import { ApiError, type ResponseBody, readText } from './driver/http.js'

/** Options of `inClusterLeases`. In a pod, none is needed. */
export interface InClusterOptions {
  /** Where the service account is mounted: `token`, `ca.crt`, `namespace`. Default: the standard mount. */
  readonly folder?: string
  /** The API server's host. Default `KUBERNETES_SERVICE_HOST`. */
  readonly host?: string
  /** The API server's port. Default `KUBERNETES_SERVICE_PORT`. */
  readonly port?: number
  /** The clock that decides when the token file is read again, and when a response is overdue. Default: the system clock. */
  readonly clock?: Clock
}

/** A Lease client with a watch, to pass to `kubernetesStore`. */
export interface InClusterLeases extends KubernetesLeases, KubernetesWatch {
  /** The namespace of this pod, from the mount. */
  readonly namespace: string
  /** Sends any other request to the API server and returns the parsed response. */
  ask(method: string, path: string, body?: unknown): Promise<unknown>
  /** Closes the client's connections. */
  close(): void
}

const DEFAULT_MOUNT_FOLDER = '/var/run/secrets/kubernetes.io/serviceaccount'
/** The kubelet rotates tokens long before they expire. The token file is read at this interval, as in client-go. */
const RELOAD_INTERVAL_MS = 60_000
/** A request fails when its connection has been inactive for this long. Watches are exempt. */
const SOCKET_TIMEOUT_MS = 60_000
/**
 * If a response takes this long, the idle connections are closed. It is shorter than the default `callTimeoutMs`, so
 * that the retry of an unanswered request gets a new connection.
 */
const OVERDUE_AFTER_MS = 1_500

/**
 * Creates a Lease client for the cluster in which this pod runs. It uses the mounted service account and reads the
 * token again every minute and after a 401. It has its own HTTPS connections, so other requests cannot delay it.
 *
 * Throws InvalidArgumentError if the mount or the address of the API server is missing.
 *
 * @example
 * ```ts
 * import { createLeases } from 'holdfast'
 * import { kubernetesStore } from 'holdfast/kubernetes'
 * import { inClusterLeases } from 'holdfast/kubernetes/in-cluster'
 *
 * const api = inClusterLeases({ folder: process.env.SERVICE_ACCOUNT_DIR }) // unset: the pod's standard mount
 * const leases = createLeases({ store: kubernetesStore(api, { namespace: api.namespace }) })
 * await leases.hold('report', ({ signal }) => writeReport(signal))
 * ```
 */
export function inClusterLeases(options: InClusterOptions = {}): InClusterLeases {
  checkOptions(options, ['folder', 'host', 'port', 'clock'])
  const clock = options.clock ?? systemClock
  const account = new ServiceAccountFiles(options.folder ?? DEFAULT_MOUNT_FOLDER, clock)
  return new InClusterClient(resolveAddress(options), account, clock)
}

interface ServerAddress {
  readonly host: string
  readonly port: number
}

function resolveAddress(options: InClusterOptions): ServerAddress {
  const { KUBERNETES_SERVICE_HOST, KUBERNETES_SERVICE_PORT } = process.env
  const host = options.host ?? KUBERNETES_SERVICE_HOST ?? ''
  if (typeof host !== 'string' || host === '')
    throw new InvalidArgumentError(
      options.host === undefined ? 'KUBERNETES_SERVICE_HOST' : 'host',
      host,
      'must be set, as it is in every pod: outside a cluster, use @kubernetes/client-node with a kubeconfig',
    )

  const rawPort = options.port ?? KUBERNETES_SERVICE_PORT
  const port = Number(rawPort)
  if (!Number.isInteger(port) || port < 1 || port > 65_535)
    throw new InvalidArgumentError(
      options.port === undefined ? 'KUBERNETES_SERVICE_PORT' : 'port',
      rawPort,
      'must be a port, as it is in every pod',
    )

  // Strip the brackets of an IPv6 address, as in `[::1]`.
  return { host: host.replace(/^\[(.*)\]$/, '$1'), port }
}

class ServiceAccountFiles {
  readonly namespace: string
  readonly #folder: string
  readonly #clock: Clock
  #token: string
  #ca: string
  #loadedAtMonoMs: number

  constructor(folder: string, clock: Clock) {
    this.#folder = folder
    this.#clock = clock
    this.#token = this.#readOrThrow('token')
    this.#ca = this.#readOrThrow('ca.crt')
    this.namespace = this.#readOrThrow('namespace')
    this.#loadedAtMonoMs = clock.monoMs()
  }

  /** If a file is unreadable, its last value is used. */
  async current(): Promise<{ token: string; ca: string }> {
    if (this.#clock.monoMs() - this.#loadedAtMonoMs >= RELOAD_INTERVAL_MS) await this.reload()
    return { token: this.#token, ca: this.#ca }
  }

  /** Reads both files again and returns whether the token has changed. */
  async reload(): Promise<boolean> {
    const previousToken = this.#token
    const readOrKeep = async (name: string, fallback: string) => {
      const text = await readFile(join(this.#folder, name), 'utf8').catch(() => '')
      return text.trim() === '' ? fallback : text.trim()
    }
    ;[this.#token, this.#ca] = await Promise.all([readOrKeep('token', this.#token), readOrKeep('ca.crt', this.#ca)])
    this.#loadedAtMonoMs = this.#clock.monoMs()
    return this.#token !== previousToken
  }

  #readOrThrow(name: string): string {
    const path = join(this.#folder, name)
    let text = ''
    try {
      text = readFileSync(path, 'utf8').trim()
    } catch {}
    if (text === '')
      throw new InvalidArgumentError(
        'folder',
        this.#folder,
        `must contain the service account file "${name}": run in a pod with automountServiceAccountToken enabled`,
      )
    return text
  }
}

class InClusterClient implements InClusterLeases {
  readonly namespace: string
  serverTimeMs: number | undefined
  readonly #address: ServerAddress
  readonly #account: ServiceAccountFiles
  readonly #clock: Clock
  readonly #agent = new Agent({ keepAlive: true })

  constructor(address: ServerAddress, account: ServiceAccountFiles, clock: Clock) {
    this.#clock = clock
    this.#address = address
    this.#account = account
    this.namespace = account.namespace
  }

  readNamespacedLease({ name, namespace, signal }: Parameters<KubernetesLeases['readNamespacedLease']>[0]) {
    return this.#requestJson<KubernetesLease>('GET', buildLeasePath(namespace, name), { signal })
  }

  createNamespacedLease({ namespace, body, signal }: Parameters<KubernetesLeases['createNamespacedLease']>[0]) {
    return this.#requestJson<KubernetesLease>('POST', buildLeasePath(namespace), { body, signal })
  }

  replaceNamespacedLease({ name, namespace, body, signal }: Parameters<KubernetesLeases['replaceNamespacedLease']>[0]) {
    return this.#requestJson<KubernetesLease>('PUT', buildLeasePath(namespace, name), { body, signal })
  }

  async listNamespacedLease({
    namespace,
    limit,
    _continue,
    signal,
  }: Parameters<KubernetesLeases['listNamespacedLease']>[0]): Promise<KubernetesLeaseList> {
    const path = `${buildLeasePath(namespace)}${encodeQuery({ limit, continue: _continue })}`
    const { items, metadata } = await this.#requestJson<{ items: KubernetesLease[]; metadata?: { continue?: string } }>(
      'GET',
      path,
      { signal },
    )
    return { items, metadata: metadata?.continue === undefined ? {} : { _continue: metadata.continue } }
  }

  async watch(...[path, query, callback, done]: Parameters<KubernetesWatch['watch']>): Promise<{ abort(): void }> {
    const controller = new AbortController()
    const endWatch = (error: unknown) => {
      if (controller.signal.aborted) return
      controller.abort()
      done(error)
    }

    const url = `${path}${encodeQuery({ ...query, watch: true })}`
    void this.#sendOnce('GET', url, { signal: controller.signal }, async (body) => {
      for await (const line of readLines(body)) {
        if (line.trim() === '') continue
        const { type, object } = JSON.parse(line) as { type: string; object: KubernetesLease }
        callback(type, object)
      }
    }).then(() => endWatch(null), endWatch)
    return controller
  }

  ask(method: string, path: string, body?: unknown): Promise<unknown> {
    return this.#requestJson(method, path, body === undefined ? {} : { body })
  }

  close(): void {
    this.#agent.destroy()
  }

  /**
   * Sends a request, and retries it once in two cases. Any request is retried after a 401, if the token file has a new
   * token. A GET is retried if it was sent on an idle connection that the server had closed.
   *
   * A write on such a connection is not retried, because the server may have applied the write. The store reads the
   * Lease to find out.
   */
  async #requestJson<Answer>(method: string, path: string, call: HttpCall): Promise<Answer> {
    const callWithTimeout = { ...call, timeoutMs: SOCKET_TIMEOUT_MS }
    const readJson = async (body: ResponseBody) => JSON.parse(await readText(body)) as Answer
    try {
      return await this.#sendOnce(method, path, callWithTimeout, readJson)
    } catch (error) {
      const hasNewToken = error instanceof ApiError && error.code === 401 && (await this.#account.reload())
      const isReadOnClosedConnection = method === 'GET' && error instanceof IdleConnectionClosed
      if (!hasNewToken && !isReadOnClosedConnection) throw error
      return this.#sendOnce(method, path, callWithTimeout, readJson)
    }
  }

  async #sendOnce<Answer>(
    method: string,
    path: string,
    call: HttpCall,
    readBody: (body: ResponseBody) => Promise<Answer>,
  ): Promise<Answer> {
    const { token, ca } = await this.#account.current()
    const { host, port } = this.#address
    const bodyJson = call.body === undefined ? undefined : JSON.stringify(call.body)
    const options: RequestOptions = {
      agent: this.#agent,
      host,
      port,
      ca,
      method,
      path,
      headers: buildHeaders(token, bodyJson),
      ...(call.signal === undefined ? {} : { signal: call.signal }),
      ...(call.timeoutMs === undefined ? {} : { timeout: call.timeoutMs }),
    }

    return new Promise<Answer>((resolve, reject) => {
      const clientRequest = request(options, (response) => {
        const { statusCode = 0, headers } = response
        this.serverTimeMs = Date.parse(headers.date ?? '') || undefined
        response.on('error', reject)
        const result =
          statusCode >= 200 && statusCode < 300
            ? readBody(response)
            : readText(response).then((body) => {
                throw new ApiError(statusCode, body, headers)
              })
        result.then(resolve, reject)
      })

      const overdueTimer = this.#clock.setTimer(OVERDUE_AFTER_MS, () => this.#closeIdleConnections())
      overdueTimer.keepAlive(false)
      clientRequest.on('response', () => overdueTimer.cancel())

      clientRequest.on('timeout', () => clientRequest.destroy(new Error('the API server did not respond')))
      clientRequest.on('error', (error: Error & { code?: unknown }) =>
        reject(clientRequest.reusedSocket && error.code === 'ECONNRESET' ? new IdleConnectionClosed(error) : error),
      )
      clientRequest.end(bodyJson)
    })
  }

  /** If one connection is half-open, the idle ones probably are too. Each of them would cost another timeout. */
  #closeIdleConnections(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy()
  }
}

class IdleConnectionClosed extends Error {
  constructor(cause: Error) {
    super(cause.message, { cause })
  }
}

interface HttpCall {
  readonly body?: unknown
  readonly signal?: AbortSignal | undefined
  readonly timeoutMs?: number
}

function buildHeaders(token: string, bodyJson: string | undefined): Record<string, string> {
  const headers = { Accept: 'application/json', Authorization: `Bearer ${token}`, 'User-Agent': 'holdfast' }
  if (bodyJson === undefined) return headers
  const bodyBytes = new TextEncoder().encode(bodyJson).length
  return { ...headers, 'Content-Type': 'application/json', 'Content-Length': String(bodyBytes) }
}

const buildLeasePath = (namespace: string, name?: string): string =>
  `/apis/coordination.k8s.io/v1/namespaces/${encodeURIComponent(namespace)}/leases${name === undefined ? '' : `/${encodeURIComponent(name)}`}`

function encodeQuery(query: Record<string, string | number | boolean | undefined>): string {
  const parameters = Object.entries(query).filter(([, value]) => value !== undefined)
  return parameters.length === 0
    ? ''
    : `?${parameters.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join('&')}`
}
