// One address in front of a server, such as a load balancer, a Kubernetes Service or a provider's primary endpoint.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

const HOST = '127.0.0.1'

/** A connection whose requests are held back. */
export interface StalledConnection {
  /** Whether the client has closed the connection. */
  readonly isClosed: boolean
  /** Delivers the requests after all. */
  resume(): void
}

export class ServerProxy {
  #target: number
  readonly #listener = createServer({ allowHalfOpen: true, noDelay: true }, (client) => this.#accept(client))
  /** The other end of each socket that still forwards its data. */
  readonly #peers = new Map<Socket, Socket>()
  readonly #sockets = new Set<Socket>()
  #trap: { readonly request: RegExp; spring(stalled: StalledConnection): void } | undefined
  readonly #heldBack = new Map<Socket, Buffer[]>()

  private constructor(target: number) {
    this.#target = target
  }

  static async start(server: { readonly port: number }): Promise<ServerProxy> {
    const address = new ServerProxy(server.port)
    await once(address.#listener.listen(0, HOST), 'listening')
    return address
  }

  get port(): number {
    return (this.#listener.address() as AddressInfo).port
  }

  /** Sends new connections to another server. Open connections stay where they are. */
  moveTo(server: { readonly port: number }): void {
    this.#target = server.port
  }

  /** The open connections deliver nothing from now on, and neither end sees the other close. New connections work. */
  silence(): void {
    this.#peers.clear()
  }

  /** Resolves when a client sends such a request. Its connection delivers no request from then on. */
  stallAt(request: RegExp): Promise<StalledConnection> {
    return new Promise((spring) => {
      this.#trap = { request, spring }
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
    const server = connect({ host: HOST, port: this.#target, allowHalfOpen: true, noDelay: true })
    client.on('data', (chunk) => this.#stallIfTrapped(client, chunk))
    this.#forward(client, server)
    this.#forward(server, client)
  }

  #stallIfTrapped(client: Socket, chunk: Buffer): void {
    if (!this.#trap?.request.test(chunk.toString('latin1'))) return
    const held: Buffer[] = []
    this.#heldBack.set(client, held)
    this.#trap.spring({
      get isClosed() {
        return client.readableEnded || client.destroyed
      },
      resume: () => {
        this.#heldBack.delete(client)
        this.#peers.get(client)?.write(Buffer.concat(held))
      },
    })
    this.#trap = undefined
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
