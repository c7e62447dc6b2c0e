// A TCP proxy that injects network faults between a client and its server: hangs, half-open connections, resets, delays
// and lost replies. The client uses real sockets, so it gets the same errors as in production.
import { createServer, connect as dial, type Server, type Socket } from 'node:net'
import { type Clock, systemClock, type Timer } from '../core/clock.js'
import { checkOptions } from '../core/options.js'

/** The direction of the traffic: requests go `toServer`, replies `toClient`. */
export type ProxyDirection = 'toServer' | 'toClient' | 'both'

/** Options of `tcpProxy`. */
export interface TcpProxyOptions {
  /** The server's port. */
  readonly port: number
  /** The server's host. Default `127.0.0.1`. */
  readonly host?: string
  /** The port on which the proxy listens. Default: a free port of `127.0.0.1`. */
  readonly listenPort?: number
  /** The clock for the delays of `slow`. Default: the system clock. */
  readonly clock?: Clock
}

/** The traffic counters of a proxy. */
export interface ProxyCounts {
  /** Connections that clients made. */
  readonly accepted: number
  /** Connections that are open. */
  readonly open: number
  /** Connections that were reset by `cut` or `refuse`, or because the server was unreachable. */
  readonly reset: number
  /** Bytes that were forwarded to the server, and to clients. */
  readonly bytesToServer: number
  readonly bytesToClient: number
  /** Bytes of replies that were read and discarded. */
  readonly bytesSwallowed: number
}

/** A running proxy. Each fault except `cut` lasts until `heal`. */
export interface TcpProxy {
  readonly host: string
  readonly port: number
  readonly counts: ProxyCounts
  /**
   * Stops forwarding. If one side sends data or closes the connection, the other side does not notice. The proxy still
   * accepts new connections, and forwards their data after `heal`.
   */
  hang(direction?: ProxyDirection): void
  /**
   * Drops one side of every open connection without notifying the other side, as a power loss does. Data from the
   * remaining side is discarded. New connections are unaffected. `heal` resets the half-open connections.
   */
  halfOpen(gone: 'server' | 'client'): void
  /** Resets every open connection on both sides, once. */
  cut(): void
  /** Resets every new connection as soon as it is made. */
  refuse(): void
  /** Delays each chunk by `delayMs`, and keeps the order. */
  slow(delayMs: number, direction?: ProxyDirection): void
  /**
   * Forwards requests and discards replies. `heal` resets the connections that lost a reply, because a TCP stream
   * cannot continue after missing bytes.
   */
  swallowReplies(): void
  /** Ends all faults. */
  heal(): void
  /** Resets the open connections and stops listening. */
  close(): Promise<void>
}

/**
 * Starts a TCP proxy to a server. Rejects only if the proxy cannot listen. Socket errors never end the process.
 *
 * @example
 * ```ts
 * import { connect, createServer } from 'node:net'
 * import { tcpProxy } from 'holdfast/testing/proxy'
 *
 * const server = createServer((socket) => socket.on('error', () => {}).pipe(socket)).listen(0, '127.0.0.1', async () => {
 *   const { port } = server.address() as { port: number }
 *   const proxy = await tcpProxy({ port })
 *   proxy.slow(20, 'toClient') // replies take 20 ms longer
 *   const client = connect(proxy.port, proxy.host).on('data', async () => {
 *     proxy.cut() // the client's next event is an error: ECONNRESET
 *     await proxy.close()
 *     server.close()
 *   })
 *   client.on('error', () => {}).write('hello')
 * })
 * ```
 */
export async function tcpProxy(options: TcpProxyOptions): Promise<TcpProxy> {
  checkOptions(options, ['port', 'host', 'listenPort', 'clock'])
  const proxy = new RunningProxy(options)
  await proxy.listen(options.listenPort ?? 0)
  return proxy
}

const LISTEN_HOST = '127.0.0.1'

interface DirectionFaults {
  hung: boolean
  delayMs: number
  swallow: boolean
}

const noFaults = (): DirectionFaults => ({ hung: false, delayMs: 0, swallow: false })

class RunningProxy implements TcpProxy {
  readonly host = LISTEN_HOST
  port = 0
  readonly clock: Clock
  readonly toServer = noFaults()
  readonly toClient = noFaults()
  readonly #options: TcpProxyOptions
  readonly #server: Server
  readonly #links = new Set<Link>()
  readonly #counts = { accepted: 0, reset: 0, bytesToServer: 0, bytesToClient: 0, bytesSwallowed: 0 }
  #isRefusing = false

  constructor(options: TcpProxyOptions) {
    this.#options = options
    this.clock = options.clock ?? systemClock
    // Without allowHalfOpen, Node would close the socket as soon as the client ends its side. Replies that the proxy is
    // still delaying would be lost.
    this.#server = createServer({ allowHalfOpen: true }, (client) => this.#accept(client))
  }

  listen(port: number): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#server.once('error', reject)
      this.#server.listen(port, LISTEN_HOST, () => {
        this.#server.off('error', reject)
        this.#server.on('error', () => {}) // an accept error such as EMFILE must not end the process
        const address = this.#server.address()
        if (typeof address === 'object' && address !== null) this.port = address.port
        resolve()
      })
    })
  }

  get counts(): ProxyCounts {
    return { ...this.#counts, open: this.#links.size }
  }

  hang(direction: ProxyDirection = 'both'): void {
    for (const faults of this.#selectFaults(direction)) faults.hung = true
    this.#pumpAll()
  }

  halfOpen(gone: 'server' | 'client'): void {
    for (const link of this.#links) link.lose(gone)
  }

  cut(): void {
    for (const link of [...this.#links]) link.reset()
  }

  refuse(): void {
    this.#isRefusing = true
  }

  slow(delayMs: number, direction: ProxyDirection = 'both'): void {
    for (const faults of this.#selectFaults(direction)) faults.delayMs = delayMs
    this.#pumpAll()
  }

  swallowReplies(): void {
    this.toClient.swallow = true
    this.#pumpAll()
  }

  heal(): void {
    this.#isRefusing = false
    Object.assign(this.toServer, noFaults())
    Object.assign(this.toClient, noFaults())
    for (const link of [...this.#links]) {
      if (link.broken) link.reset()
    }
    this.#pumpAll()
  }

  close(): Promise<void> {
    this.cut()
    return new Promise((resolve) => this.#server.close(() => resolve()))
  }

  remove(link: Link, wasReset: boolean): void {
    if (this.#links.delete(link) && wasReset) this.#counts.reset++
  }

  count(counter: 'bytesToServer' | 'bytesToClient' | 'bytesSwallowed', bytes: number): void {
    this.#counts[counter] += bytes
  }

  #accept(client: Socket): void {
    client.on('error', () => {})
    this.#counts.accepted++
    if (this.#isRefusing) {
      this.#counts.reset++
      client.resetAndDestroy()
      return
    }

    const { host = LISTEN_HOST, port } = this.#options
    this.#links.add(new Link(this, client, dial({ host, port, allowHalfOpen: true })))
  }

  #selectFaults(direction: ProxyDirection): DirectionFaults[] {
    if (direction === 'both') return [this.toServer, this.toClient]
    return [this[direction]]
  }

  #pumpAll(): void {
    for (const link of this.#links) link.pump()
  }
}

/** A client's connection, paired with the proxy's connection to the server. */
class Link {
  /** Whether `heal` must reset the connection, because a side is gone or bytes are missing. */
  broken = false
  readonly #proxy: RunningProxy
  readonly #client: Socket
  readonly #server: Socket
  readonly #requests: Pipe
  readonly #replies: Pipe

  constructor(proxy: RunningProxy, client: Socket, server: Socket) {
    this.#proxy = proxy
    this.#client = client
    this.#server = server

    const createByteCounter = (counter: 'bytesToServer' | 'bytesToClient') => (bytes: number, swallowed: boolean) => {
      if (swallowed) this.broken = true
      proxy.count(swallowed ? 'bytesSwallowed' : counter, bytes)
    }
    this.#requests = new Pipe(proxy.clock, proxy.toServer, client, server, createByteCounter('bytesToServer'))
    this.#replies = new Pipe(proxy.clock, proxy.toClient, server, client, createByteCounter('bytesToClient'))

    client.on('error', () => this.#onSocketError(proxy.toServer))
    server.on('error', () => this.#onSocketError(proxy.toClient))
    client.on('close', () => this.#onSocketClose())
    server.on('close', () => this.#onSocketClose())
  }

  pump(): void {
    this.#requests.pump()
    this.#replies.pump()
  }

  /** Destroys the socket of one side. The other socket stays open and receives nothing. */
  lose(gone: 'server' | 'client'): void {
    this.broken = true
    this.#requests.drop()
    this.#replies.drop()
    destroy(gone === 'server' ? this.#server : this.#client)
  }

  reset(): void {
    this.#requests.drop()
    this.#replies.drop()
    for (const socket of [this.#client, this.#server]) destroy(socket)
    this.#proxy.remove(this, true)
  }

  /**
   * `faults` applies to the data from the failed socket. Normally both sockets are reset. If that data is held
   * back by `hang`, or if the link is already broken, the other side must not notice the error. In those cases `heal`
   * resets the sockets later.
   */
  #onSocketError(faults: DirectionFaults): void {
    if (faults.hung) this.broken = true
    if (!this.broken) this.reset()
  }

  #onSocketClose(): void {
    if (this.#client.closed && this.#server.closed) this.#proxy.remove(this, false)
  }
}

/** One direction of a connection. Buffers the chunks while this direction hangs or is delayed. */
class Pipe {
  readonly #clock: Clock
  readonly #faults: DirectionFaults
  readonly #source: Socket
  readonly #destination: Socket
  readonly #countBytes: (bytes: number, swallowed: boolean) => void
  /** The buffered chunks, with the time of their arrival. An undefined chunk marks the end of the stream. */
  readonly #queue: { readonly chunk: Buffer | undefined; readonly readMonoMs: number }[] = []
  #timer: Timer | undefined
  #isDropping = false

  constructor(
    clock: Clock,
    faults: DirectionFaults,
    source: Socket,
    destination: Socket,
    countBytes: (bytes: number, swallowed: boolean) => void,
  ) {
    this.#clock = clock
    this.#faults = faults
    this.#source = source
    this.#destination = destination
    this.#countBytes = countBytes
    source.on('data', (chunk: Buffer) => this.#enqueue(chunk))
    source.on('end', () => this.#enqueue(undefined))
    destination.on('drain', () => this.pump())
    if (faults.hung) source.pause()
  }

  /** Discards the buffered chunks and all later data. */
  drop(): void {
    this.#isDropping = true
    this.#queue.length = 0
    this.#timer?.cancel()
    this.#source.resume()
  }

  pump(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    if (this.#isDropping) return
    if (this.#faults.hung) {
      this.#source.pause()
      return
    }

    for (let next = this.#queue[0]; next !== undefined; next = this.#queue[0]) {
      const waitMs = next.readMonoMs + this.#faults.delayMs - this.#clock.monoMs()
      if (waitMs > 0) {
        this.#timer = this.#clock.setTimer(waitMs, () => this.pump())
        break
      }
      this.#queue.shift()
      this.#forward(next.chunk)
    }

    // Backpressure: stop reading until the destination has drained.
    if (this.#destination.writableNeedDrain) this.#source.pause()
    else this.#source.resume()
  }

  #enqueue(chunk: Buffer | undefined): void {
    if (this.#isDropping) return
    this.#queue.push({ chunk, readMonoMs: this.#clock.monoMs() })
    this.pump()
  }

  #forward(chunk: Buffer | undefined): void {
    this.#countBytes(chunk?.length ?? 0, this.#faults.swallow)
    if (this.#faults.swallow || !this.#destination.writable) return
    if (chunk === undefined) this.#destination.end()
    else this.#destination.write(chunk)
  }
}

function destroy(socket: Socket): void {
  if (socket.connecting) socket.destroy()
  else socket.resetAndDestroy()
}
