// Independent Redis masters, as the nodes of a quorum in production.

import { RedisServer } from '../../servers/redis.js'
import type { ClientKind, ConnectedClient } from '../redis/clients.js'

export class Masters {
  readonly servers: readonly RedisServer[]

  private constructor(servers: readonly RedisServer[]) {
    this.servers = servers
  }

  static async start(count: number): Promise<Masters> {
    return new Masters(await Promise.all(Array.from({ length: count }, () => RedisServer.start())))
  }

  /** Lets this process exit while the servers are still running. */
  unref(): void {
    for (const server of this.servers) server.unref()
  }

  get ports(): number[] {
    return this.servers.map(({ port }) => port)
  }

  at(index: number): RedisServer {
    const server = this.servers[index]
    if (server === undefined) throw new Error(`no master ${index}`)
    return server
  }

  async stop(): Promise<void> {
    await Promise.all(this.servers.map((server) => server.stop()))
  }
}

export const connectAll = (kind: ClientKind, ports: readonly number[]): Promise<ConnectedClient[]> =>
  Promise.all(ports.map((port) => kind.standalone(port)))
