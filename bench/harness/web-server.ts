// Measures calls behind a web server, where each request starts in its own callback of the event loop. As on a real
// server, the load is continuous: the connections stay open, and only the handler changes from one slice to the next.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer, type ServerResponse } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Call, Defer, Slice } from './benchmark.js'
import { percentile } from './statistics.js'

const HOST = '127.0.0.1'
/** How long a handler runs uncounted, after the last call of the previous one has returned. */
const SETTLE_MS = 20

/** Receives the index of the request's connection. A connection has one request at a time. */
export type Handler = (worker: number) => unknown

/** Turns a call into a handler. `callCounts` has the number of calls that each worker has made. */
export const countingCalls =
  (call: Call, callCounts: number[] = []): Handler =>
  (worker) => {
    const n = callCounts[worker] ?? 0
    callCounts[worker] = n + 1
    return call(worker, n)
  }

/** Keeps that many connections busy until its cleanup runs. Rejects if it stops earlier. */
export type LoadGenerator = (url: string, connections: number, defer: Defer) => Promise<unknown>

interface Connection {
  readonly worker: number
  /** The handler whose call is in flight. */
  running?: Handler | undefined
  respondedAtMs: number
}

export class WebServer {
  readonly #connections = new Map<Socket | null, Connection>()
  /** Undefined between slices, when new requests wait for the next one. */
  #handler: Handler | undefined
  readonly #waitingResponses: ServerResponse[] = []
  readonly #failures: unknown[] = []
  #latenciesMs: number[] = []

  static async start(connections: number, defer: Defer, generateLoad: LoadGenerator = h2load): Promise<WebServer> {
    const webServer = new WebServer()
    await webServer.#listen(connections, defer, generateLoad)
    return webServer
  }

  async #listen(connections: number, defer: Defer, generateLoad: LoadGenerator): Promise<void> {
    const server = createServer((_, response) => void this.#respond(response))
    server.on('connection', (socket) => {
      this.#connections.set(socket, { worker: this.#connections.size, running: undefined, respondedAtMs: Number.NaN })
    })
    await once(server.listen(0, HOST), 'listening')
    defer(() => server.close().closeAllConnections())

    const url = `http://${HOST}:${(server.address() as AddressInfo).port}/`
    generateLoad(url, connections, defer).catch((error) => this.#failures.push(error))
    await this.#waitUntil(() => this.#waitingResponses.length === connections)
  }

  async #respond(response: ServerResponse): Promise<void> {
    const handler = this.#handler
    if (handler === undefined) return void this.#waitingResponses.push(response)

    const connection = this.#connections.get(response.socket) as Connection
    connection.running = handler
    try {
      await handler(connection.worker)
    } catch (error) {
      this.#failures.push(error)
    }
    connection.running = undefined
    response.end('ok')

    // The generator sends a request as soon as it has the previous response. So the time between two responses is the
    // latency that a client sees, including the time that its request waits in the socket.
    const nowMs = performance.now()
    this.#latenciesMs.push(nowMs - connection.respondedAtMs)
    connection.respondedAtMs = nowMs
  }

  /** Leaves its last calls in flight, so that the next slice takes over a running load. Call `drain` after the last. */
  async runSlice(handler: Handler, lengthMs: number): Promise<Slice> {
    this.#handler = handler
    for (const response of this.#waitingResponses.splice(0)) void this.#respond(response)
    await this.#waitUntil(() => this.#runsOnly(handler))
    await sleep(SETTLE_MS)

    this.#latenciesMs = []
    const startedAtMs = performance.now()
    await sleep(lengthMs)
    const rate = (1_000 * this.#latenciesMs.length) / (performance.now() - startedAtMs)

    this.#handler = undefined
    if (this.#failures.length > 0) await this.drain()
    return { rate, p99Ms: percentile(this.#latenciesMs, 0.99) }
  }

  /** Waits for the calls in flight. Rejects with the first failure since the previous `drain`. */
  async drain(): Promise<void> {
    this.#handler = undefined
    while (!this.#runsOnly(undefined)) await sleep(1)
    const failures = this.#failures.splice(0)
    if (failures.length > 0) throw failures[0]
  }

  #runsOnly(handler: Handler | undefined): boolean {
    return [...this.#connections.values()].every(({ running }) => running === undefined || running === handler)
  }

  async #waitUntil(isMet: () => boolean): Promise<void> {
    while (!isMet()) await (this.#failures.length > 0 ? this.drain() : sleep(1))
  }
}

/** Runs the load generator of nghttp2 in its own process. */
const h2load: LoadGenerator = async (url, connections, defer) => {
  const child = spawn('h2load', ['--h1', `--clients=${connections}`, '--duration=24h', url], { stdio: 'ignore' })
  const stop = () => child.kill()
  process.once('exit', stop)
  defer(() => {
    process.off('exit', stop)
    stop()
  })

  await once(child, 'exit').catch(explainMissingH2load)
  throw new Error('h2load has exited')
}

function explainMissingH2load(error: NodeJS.ErrnoException): never {
  if (error.code !== 'ENOENT') throw error
  throw new Error('this benchmark needs h2load: apt-get install nghttp2-client, or brew install nghttp2')
}
