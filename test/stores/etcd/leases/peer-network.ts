// Proxies the traffic between the members of an etcd cluster, so that a test can partition it. Each request names its
// sender in the X-Server-From header, which lets the proxies isolate a member in both directions.
import { connect, createServer, type Server, type Socket } from 'node:net'

const HOST = '127.0.0.1'
const SENDER_HEADER = /x-server-from: *([0-9a-f]+)/i

/** One proxied connection between two members. */
interface Link {
  /** The id of the member that connected. Empty until its first request has arrived. */
  senderId: string
  readonly targetIndex: number
  readonly sockets: readonly Socket[]
}

export class PeerNetwork {
  /** For each member, the port of its proxy. */
  readonly ports: readonly number[]
  readonly #servers: readonly Server[]
  readonly #links = new Set<Link>()
  /** In hexadecimal, as in the header. */
  #memberIds: readonly string[] = []
  #isolatedIndexes: ReadonlySet<number> = new Set()

  private constructor(servers: readonly Server[]) {
    this.#servers = servers
    this.ports = servers.map((server) => (server.address() as { port: number }).port)
  }

  /** Starts a proxy for each port on which a member listens for its peers. */
  static async start(peerPorts: readonly number[]): Promise<PeerNetwork> {
    const accepting: { network?: PeerNetwork } = {}
    const servers = await Promise.all(
      peerPorts.map(
        (port, targetIndex) =>
          new Promise<Server>((resolve, reject) => {
            const server = createServer((socket) => accepting.network?.accept(socket, targetIndex, port))
            server.once('error', reject)
            server.listen(0, HOST, () => resolve(server))
          }),
      ),
    )
    accepting.network = new PeerNetwork(servers)
    return accepting.network
  }

  setMemberIds(ids: readonly string[]): void {
    this.#memberIds = ids
  }

  /** Blocks all peer traffic to and from these members, until `heal`. */
  cutOff(...memberIndexes: readonly number[]): void {
    this.#isolatedIndexes = new Set(memberIndexes)
    for (const link of this.#links) if (this.#isCut(link)) destroyLink(link)
  }

  heal(): void {
    this.#isolatedIndexes = new Set()
  }

  async close(): Promise<void> {
    for (const link of this.#links) destroyLink(link)
    await Promise.all(this.#servers.map((server) => new Promise((resolve) => server.close(resolve))))
  }

  #isCut({ senderId, targetIndex }: Link): boolean {
    return this.#isolatedIndexes.has(targetIndex) || this.#isolatedIndexes.has(this.#memberIds.indexOf(senderId))
  }

  accept(senderSocket: Socket, targetIndex: number, port: number): void {
    const targetSocket = connect(port, HOST)
    const link: Link = { senderId: '', targetIndex, sockets: [senderSocket, targetSocket] }
    this.#links.add(link)

    for (const socket of link.sockets) {
      socket.on('error', () => {})
      socket.on('close', () => {
        this.#links.delete(link)
        destroyLink(link)
      })
    }

    senderSocket.on('data', (bytes: Buffer) => {
      if (link.senderId === '') link.senderId = SENDER_HEADER.exec(bytes.toString('latin1'))?.[1] ?? ''
      if (this.#isCut(link)) destroyLink(link)
      else targetSocket.write(bytes)
    })
    targetSocket.on('data', (bytes: Buffer) => senderSocket.write(bytes))
    if (this.#isCut(link)) destroyLink(link)
  }
}

function destroyLink({ sockets }: Link): void {
  for (const socket of sockets) socket.destroy()
}
