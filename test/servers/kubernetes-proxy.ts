// An HTTPS proxy in front of the API server. It records the requests on Leases, and injects faults by their verb.
import { once } from 'node:events'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { Agent, createServer, request, type Server } from 'node:https'
import type { Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { buffer, text } from 'node:stream/consumers'
import type { KubernetesAddress, KubernetesServer } from './kubernetes.js'
import type { Verb } from './kubernetes-namespace.js'
import { freePort } from './ports.js'
import { realSleep } from './waiting.js'

/** A failure that the proxy reports as a Status object. */
export interface ErrorStatus {
  readonly code: number
  readonly reason?: string
  readonly message?: string
  readonly retryAfterSeconds?: number
}

/** A fault for the next `times` requests with this verb (default: 1). */
export type Fault = { readonly verb: Verb; readonly times?: number } & (
  | { readonly is: 'applied' } // Forwarded, and answered with 504.
  | { readonly is: 'late' } // Answered with 504, and forwarded only when the test sends it through `delayedRequests`.
  | { readonly is: 'hang' } // Forwarded, and never answered.
  | { readonly is: 'lost' } // Forwarded, and then the connection breaks.
  | { readonly is: 'slow'; readonly ms: number } // Forwarded, and the response is delayed.
  | { readonly is: 'refuse'; readonly refusal: ErrorStatus } // Not forwarded.
)

const LEASES_PATH = /^\/apis\/coordination\.k8s\.io\/v1\/namespaces\/[^/]+\/leases(?:\/([^/]+))?$/
const TIMEOUT_STATUS: ErrorStatus = {
  code: 504,
  reason: 'Timeout',
  message: 'request did not complete within the allotted timeout',
}

export class KubernetesProxy implements KubernetesAddress {
  readonly port: number
  readonly url: string
  readonly ca: string
  /** Every request on Leases, as `verb name`. */
  readonly requests: string[] = []
  /** The bearer token of each of those requests. */
  readonly tokens: string[] = []
  /** The proxy corrupts these tokens to get an immediate 401. The server would cache a deleted account for 10 s. */
  readonly revokedTokens: Set<string> = new Set()
  /** The requests that `late` faults hold back. Each function sends one, and rejects if the server refuses it. */
  readonly delayedRequests: (() => Promise<void>)[] = []
  /** While true, watches stay open and their events are dropped. */
  dropsWatchEvents = false
  /** The response to a GET that accepts the server's cache (`resourceVersion=0`), as if that cache lagged. */
  staleLease: object | undefined
  readonly #host: string
  readonly #upstreamUrl: string
  readonly #agent: Agent
  readonly #listener: Server
  readonly #faults: { readonly fault: Fault; remaining: number }[] = []
  readonly #watches = new Set<ServerResponse>()
  readonly #sockets = new Set<Socket>()

  private constructor(server: KubernetesServer, host: string, port: number) {
    this.port = port
    this.url = `https://${host.includes(':') ? `[${host}]` : host}:${port}`
    this.ca = server.ca
    this.#host = host
    this.#upstreamUrl = server.url
    this.#agent = new Agent({ keepAlive: true, ca: server.ca })
    this.#listener = createServer({ ...server.certificate, keepAliveTimeout: 0 }, (incoming, response) => {
      this.#handle(incoming, response).catch(() => response.destroy())
    })
    this.#listener.on('connection', (socket: Socket) => {
      this.#sockets.add(socket)
      socket.once('close', () => this.#sockets.delete(socket))
    })
  }

  static async start(server: KubernetesServer, host = '127.0.0.1'): Promise<KubernetesProxy> {
    const proxy = new KubernetesProxy(server, host, await freePort())
    await proxy.#listen()
    return proxy
  }

  /** The number of open connections from clients. */
  get connections(): number {
    return this.#sockets.size
  }

  /** The number of open watches. */
  get watches(): number {
    return this.#watches.size
  }

  injectFault(fault: Fault): void {
    this.#faults.push({ fault, remaining: fault.times ?? 1 })
  }

  /** Removes the faults that `injectFault` has queued. */
  heal(): void {
    this.#faults.length = 0
  }

  /** Ends all watches, as the server does at their timeout. */
  endWatches(): void {
    for (const watch of this.#watches) watch.end()
  }

  /** Sends every watch the error that follows a compaction. The client must then close its watch. */
  expireWatches(): void {
    const object = toStatusObject({ code: 410, reason: 'Expired', message: 'too old resource version' })
    for (const watch of this.#watches) watch.write(`${JSON.stringify({ type: 'ERROR', object })}\n`)
  }

  /** Breaks all connections and listens again at the same address. */
  async restart(): Promise<void> {
    await this.stop()
    await this.#listen()
  }

  async stop(): Promise<void> {
    const closed = new Promise((resolve) => this.#listener.close(resolve))
    for (const socket of this.#sockets) socket.destroy()
    this.#agent.destroy()
    await closed
  }

  async #listen(): Promise<void> {
    await once(this.#listener.listen(this.port, this.#host), 'listening')
  }

  async #handle(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
    const url = new URL(`${this.#upstreamUrl}${incoming.url}`)
    const body = await buffer(incoming)
    const forward = () => this.#forward(incoming, url, body)
    const pathMatch = LEASES_PATH.exec(url.pathname)
    if (pathMatch === null) return relay(await forward(), response)

    const name = pathMatch[1]
    const verb = requestVerb(incoming.method, name, url)
    this.requests.push(name === undefined ? verb : `${verb} ${name}`)
    this.tokens.push(bearerToken(incoming))

    const fault = this.#takeFault(verb)
    if (fault?.is === 'refuse') return refuse(response, fault.refusal)
    if (fault?.is === 'late') {
      this.delayedRequests.push(async () => expectSuccess(await forward()))
      return refuse(response, TIMEOUT_STATUS)
    }
    if (verb === 'get' && this.staleLease !== undefined && url.searchParams.get('resourceVersion') === '0')
      return sendJson(response, 200, this.staleLease)

    const upstreamResponse = await forward()
    if (verb === 'watch' && upstreamResponse.statusCode === 200) return this.#relayWatch(upstreamResponse, response)
    if (fault?.is === 'slow') await realSleep(fault.ms)
    if (fault === undefined || fault.is === 'slow') return relay(upstreamResponse, response)

    // The remaining faults discard the server's response. With `hang`, the client gets nothing in its place.
    await buffer(upstreamResponse)
    if (fault.is === 'applied') refuse(response, TIMEOUT_STATUS)
    if (fault.is === 'lost') response.destroy()
  }

  #forward(incoming: IncomingMessage, url: URL, body: Buffer): Promise<IncomingMessage> {
    const { host: _, connection: __, ...headers } = incoming.headers
    if (this.revokedTokens.has(bearerToken(incoming))) headers.authorization = 'Bearer revoked'
    return new Promise((resolve, reject) => {
      request(url, { method: incoming.method, headers, agent: this.#agent }, resolve).on('error', reject).end(body)
    })
  }

  #relayWatch(upstreamResponse: IncomingMessage, response: ServerResponse): void {
    if (response.destroyed) return void upstreamResponse.destroy()

    this.#watches.add(response)
    response.writeHead(200, { 'content-type': 'application/json' }).flushHeaders()
    response.once('close', () => {
      this.#watches.delete(response)
      upstreamResponse.destroy()
    })

    createInterface(upstreamResponse)
      .on('line', (line) => {
        if (!this.dropsWatchEvents && !response.writableEnded) response.write(`${line}\n`)
      })
      .on('close', () => response.end())
      .on('error', () => response.destroy())
  }

  #takeFault(verb: Verb): Fault | undefined {
    const queued = this.#faults.find(({ fault, remaining }) => fault.verb === verb && remaining > 0)
    if (queued !== undefined) queued.remaining--
    return queued?.fault
  }
}

const bearerToken = ({ headers }: IncomingMessage): string => headers.authorization?.replace('Bearer ', '') ?? ''

function requestVerb(method: string | undefined, name: string | undefined, url: URL): Verb {
  if (method === 'POST') return 'create'
  if (method !== 'GET') return 'update'
  if (url.searchParams.has('watch')) return 'watch'
  return name === undefined ? 'list' : 'get'
}

async function relay(upstreamResponse: IncomingMessage, response: ServerResponse): Promise<void> {
  const { connection: _, ...headers } = upstreamResponse.headers
  const body = await buffer(upstreamResponse)
  response.writeHead(upstreamResponse.statusCode ?? 500, headers).end(body)
}

async function expectSuccess(upstreamResponse: IncomingMessage): Promise<void> {
  const body = await text(upstreamResponse)
  if ((upstreamResponse.statusCode ?? 500) >= 300) throw new Error(body)
}

function toStatusObject({ code, reason = '', message = `refused with ${code}` }: ErrorStatus): object {
  return { kind: 'Status', apiVersion: 'v1', status: 'Failure', code, reason, message }
}

function refuse(response: ServerResponse, refusal: ErrorStatus): void {
  if (refusal.retryAfterSeconds !== undefined) response.setHeader('retry-after', refusal.retryAfterSeconds)
  sendJson(response, refusal.code, toStatusObject(refusal))
}

function sendJson(response: ServerResponse, code: number, body: object): void {
  response.writeHead(code, { 'content-type': 'application/json' }).end(JSON.stringify(body))
}
