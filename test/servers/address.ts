// A TCP proxy that stands in for a load balancer, a Kubernetes Service or a provider's primary endpoint. Tests use it
// to switch servers behind one address, to make connections half-open, and to stall requests.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

const HOST = '127.0.0.1'

/** A connection whose requests are held back. */
export interface StalledConnection {
  /** Whether the client has closed the connection. */
  readonly isClosed: boolean
  /** Delivers the requests that were held back, and stops stalling. */
  resume(): void
}

export class ServerProxy {
  #targetPort: number
  readonly #listener = createServer({ allowHalfOpen: true, noDelay: true }, (client) => this.#accept(client))
  /** The other end of each socket that still forwards its data. */
  readonly #peers = new Map<Socket, Socket>()
  readonly #sockets = new Set<Socket>()
  /** The `stallAt` call that still waits for its request. */
  #pendingStall: { readonly pattern: RegExp; resolve(stalled: StalledConnection): void } | undefined
  readonly #heldBack = new Map<Socket, Buffer[]>()

  private constructor(targetPort: number) {
    this.#targetPort = targetPort
  }

  static async start(server: { readonly port: number }): Promise<ServerProxy> {
    const proxy = new ServerProxy(server.port)
    await once(proxy.#listener.listen(0, HOST), 'listening')
    return proxy
  }

  get port(): number {
    return (this.#listener.address() as AddressInfo).port
  }

  /** Sends new connections to another server. Open connections stay where they are. */
  moveTo(server: { readonly port: number }): void {
    this.#targetPort = server.port
  }

  /** Makes the open connections half-open: they drop all data, and neither end sees the other close. New ones work. */
  silence(): void {
    this.#peers.clear()
  }

  /** Resolves when a client sends a matching request. That request and all later ones on its connection are held. */
  stallAt(pattern: RegExp): Promise<StalledConnection> {
    return new Promise((resolve) => {
      this.#pendingStall = { pattern, resolve }
    })
  }

  /** Closes the half-open connections, as the operating system does after many minutes. */
  closeHalfOpen(): void {
    for (const socket of this.#sockets) if (!this.#peers.has(socket)) socket.destroy()
  }

  async stop(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy()
    await once(this.#listener.close(), 'close')
  }

  #accept(client: Socket): void {
    const server = connect({ host: HOST, port: this.#targetPort, allowHalfOpen: true, noDelay: true })
    client.on('data', (chunk) => this.#stallIfMatching(client, chunk))
    this.#forward(client, server)
    this.#forward(server, client)
  }

  #stallIfMatching(client: Socket, chunk: Buffer): void {
    if (!this.#pendingStall?.pattern.test(chunk.toString('latin1'))) return

    const heldChunks: Buffer[] = []
    this.#heldBack.set(client, heldChunks)
    this.#pendingStall.resolve({
      get isClosed() {
        return client.readableEnded || client.destroyed
      },
      resume: () => {
        this.#heldBack.delete(client)
        this.#peers.get(client)?.write(Buffer.concat(heldChunks))
      },
    })
    this.#pendingStall = undefined
  }

  #forward(from: Socket, to: Socket): void {
    this.#peers.set(from, to)
    this.#sockets.add(from)

    from.on('data', (chunk) => this.#heldBack.get(from)?.push(chunk) ?? this.#peers.get(from)?.write(chunk))
    from.on('end', () => this.#peers.get(from)?.end())
    from.on('error', () => this.#peers.get(from)?.destroy())
    from.on('close', () => {
      this.#peers.delete(from)
      this.#sockets.delete(from)
    })
  }
}
