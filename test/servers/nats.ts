// Real NATS servers for the tests: standalone, or a cluster of three with a replicated JetStream. They run as children
// of the test process.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createServerFolder } from './folders.js'
import { freePort } from './ports.js'
import { programPath } from './programs.js'
import { ServerProcess } from './server-process.js'
import { waitUntil } from './waiting.js'

const HOST = '127.0.0.1'

export class NatsServer {
  readonly port: number
  readonly httpPort: number
  readonly folder = createServerFolder('nats')
  readonly #process: ServerProcess

  private constructor(port: number, httpPort: number) {
    this.port = port
    this.httpPort = httpPort
    const args = ['-c', join(this.folder, 'nats.conf')]
    this.#process = new ServerProcess({ program: programPath('nats-server'), args, folder: this.folder })
  }

  static async start(extraConfig = ''): Promise<NatsServer> {
    const server = new NatsServer(await freePort(), await freePort())
    server.#configure(extraConfig)
    await server.startProcess()
    return server
  }

  /** Starts a cluster of three servers, and waits until it has a JetStream leader and all its routes. */
  static async startCluster(): Promise<NatsServer[]> {
    const servers: NatsServer[] = []
    const routePorts: number[] = []
    for (let i = 0; i < 3; i++) {
      servers.push(new NatsServer(await freePort(), await freePort()))
      routePorts.push(await freePort())
    }

    for (const [i, server] of servers.entries()) {
      const routeUrls = routePorts.map((port) => `nats-route://${HOST}:${port}`).join(', ')
      server.#configure(`cluster { name: "test", listen: "${HOST}:${routePorts[i]}", routes: [${routeUrls}] }`)
      server.#process.launch()
    }
    for (const server of servers) await server.waitUntilReady()

    await waitUntil('a JetStream leader', async () => {
      for (const { httpPort } of servers) {
        const jetStreamInfo = await readMonitoringEndpoint(httpPort, 'jsz')
        if ((jetStreamInfo?.meta_cluster as { leader?: string } | undefined)?.leader) return true
      }
      return false
    })

    // Two servers that dial each other at once can both drop their route as a duplicate, and redial a second later.
    // Meanwhile both are healthy through the third, but replies from one to the clients of the other are lost.
    await waitUntil('a route between every two servers', async () => {
      const peerCounts = await Promise.all(servers.map((server) => server.#countPeers()))
      return peerCounts.every((count) => count === servers.length - 1)
    })
    return servers
  }

  get url(): string {
    return `nats://${HOST}:${this.port}`
  }

  get pid(): number {
    return this.#process.pid ?? 0
  }

  async startProcess(): Promise<void> {
    this.#process.launch()
    await this.waitUntilReady()
  }

  waitUntilReady(): Promise<unknown> {
    return this.#process.waitUntilReady(async () => {
      const health = await readMonitoringEndpoint(this.httpPort, 'healthz')
      return health?.status === 'ok'
    })
  }

  /** Pauses the server until `thaw`. Its connections stay open, but get no response. */
  freeze(): Promise<void> {
    return this.#process.freeze()
  }

  thaw(): void {
    this.#process.thaw()
  }

  /** Lets the test process exit while the server runs. */
  unref(): void {
    this.#process.unref()
  }

  /** Kills the server, and keeps its data. */
  async kill(): Promise<void> {
    await this.#process.kill()
  }

  async stop(): Promise<void> {
    await this.#process.stop()
  }

  /** Counts distinct server ids, because NATS 2.10 and later open several routes to each peer. */
  async #countPeers(): Promise<number> {
    const routes = ((await readMonitoringEndpoint(this.httpPort, 'routez'))?.routes ?? []) as { remote_id: string }[]
    return new Set(routes.map((route) => route.remote_id).filter(Boolean)).size
  }

  #configure(extraConfig: string): void {
    const config = `server_name: "n${this.port}"
listen: "${HOST}:${this.port}"
http: "${HOST}:${this.httpPort}"
jetstream { store_dir: "${this.folder}/js" }
${extraConfig}
`
    writeFileSync(join(this.folder, 'nats.conf'), config)
  }
}

/** Returns the JSON of a monitoring endpoint such as `healthz`, or undefined if the server does not respond yet. */
export async function readMonitoringEndpoint(
  httpPort: number,
  path: string,
): Promise<Record<string, unknown> | undefined> {
  try {
    const response = await fetch(`http://${HOST}:${httpPort}/${path}`, { signal: AbortSignal.timeout(2_000) })
    return (await response.json()) as Record<string, unknown>
  } catch {
    return undefined
  }
}
