// One address in front of a server, such as a load balancer, a Kubernetes Service or a provider's primary endpoint.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

const HOST = '127.0.0.1'

export class Address {
  #target: number
  readonly #listener = createServer({ allowHalfOpen: true, noDelay: true }, (client) => this.#accept(client))
  /** The other end of each socket that still forwards its data. */
  readonly #peers = new Map<Socket, Socket>()
  readonly #sockets = new Set<Socket>()

  private constructor(target: number) {
    this.#target = target
  }

  static async of(server: { readonly port: number }): Promise<Address> {
    const address = new Address(server.port)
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

  /** Closes the silent connections, as the operating system does after many minutes. */
  closeSilent(): void {
    for (const socket of this.#sockets) if (!this.#peers.has(socket)) socket.destroy()
  }

  async stop(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy()
    await once(this.#listener.close(), 'close')
  }

  #accept(client: Socket): void {
    const server = connect({ host: HOST, port: this.#target, allowHalfOpen: true, noDelay: true })
    this.#forward(client, server)
    this.#forward(server, client)
  }

  #forward(from: Socket, to: Socket): void {
    this.#peers.set(from, to)
    this.#sockets.add(from)
    from.on('data', (chunk) => this.#peers.get(from)?.write(chunk))
    from.on('end', () => this.#peers.get(from)?.end())
    from.on('error', () => this.#peers.get(from)?.destroy())
    from.on('close', () => {
      this.#peers.delete(from)
      this.#sockets.delete(from)
    })
  }
}
