// Real etcd servers for the tests, standalone or as a cluster of three. Each is a private instance on free ports, and
// runs as a child of the test process, which also stops it.
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { EtcdFetch } from '../../src/stores/etcd/index.js'
import { PeerNetwork } from '../stores/etcd/leases/peer-network.js'
import { createServerFolder } from './folders.js'
import { freePort } from './ports.js'
import { programPath } from './programs.js'
import { ServerProcess } from './server-process.js'
import { waitUntil } from './waiting.js'

const exec = promisify(execFile)
const HOST = '127.0.0.1'

interface Member {
  readonly name: string
  readonly port: number
  readonly peerPort: number
  /** The port that the other members connect to, if it differs from `peerPort` because a proxy is in between. */
  readonly advertisedPeerPort?: number
  readonly folder: string
}

/** The arguments of a server that accepts only TLS, and a `fetch` that can connect to it. */
export interface EtcdTlsOptions {
  readonly args: readonly string[]
  readonly fetch: EtcdFetch
}

/** One etcd process. */
export class EtcdServer {
  readonly port: number
  readonly folder: string
  readonly #tls: EtcdTlsOptions | undefined
  readonly #process: ServerProcess

  constructor(
    { name, port, peerPort, advertisedPeerPort = peerPort, folder }: Member,
    initialCluster: string,
    extraArgs: readonly string[],
    tls?: EtcdTlsOptions,
  ) {
    this.port = port
    this.folder = folder
    this.#tls = tls
    const args = [
      ...['--name', name, '--data-dir', join(folder, 'data')],
      ...['--listen-client-urls', this.url, '--advertise-client-urls', this.url],
      ...['--listen-peer-urls', `http://${HOST}:${peerPort}`, '--initial-cluster', initialCluster],
      ...['--initial-advertise-peer-urls', `http://${HOST}:${advertisedPeerPort}`],
      ...['--bcrypt-cost', '4'], // The minimum. By default, authentication takes 64 times as much CPU time.
      ...['--logger', 'zap', '--log-level', 'panic', ...extraArgs, ...(tls?.args ?? [])],
    ]
    this.#process = new ServerProcess({ program: programPath('etcd'), args, folder })
  }

  /** Starts a standalone server, by default without fsync. */
  static async start(extraArgs: readonly string[] = ['--unsafe-no-fsync'], tls?: EtcdTlsOptions): Promise<EtcdServer> {
    const [member] = await allocateMembers(1)
    if (member === undefined) throw new Error('no member')
    const server = new EtcdServer(member, `${member.name}=http://${HOST}:${member.peerPort}`, extraArgs, tls)
    await server.start()
    return server
  }

  get url(): string {
    return `${this.#tls === undefined ? 'http' : 'https'}://${HOST}:${this.port}`
  }

  launch(): void {
    this.#process.launch()
  }

  async waitUntilHealthy(): Promise<void> {
    await this.#process.waitUntilReady(async () => {
      try {
        const signal = AbortSignal.timeout(2_000)
        if (this.#tls === undefined) return (await fetch(`${this.url}/health`, { signal })).status === 200
        // Any response shows that the server is ready, even one that rejects the POST method.
        return (
          (await this.#tls.fetch(`${this.url}/health`, { method: 'POST', headers: {}, body: '', signal })).status > 0
        )
      } catch {
        return false
      }
    })
  }

  /** Returns the server's member id in hexadecimal. */
  async readMemberId(): Promise<string> {
    const { header } = await postToGateway(this.url, '/v3/maintenance/status', {})
    return BigInt((header as { member_id: string }).member_id).toString(16)
  }

  /** Starts or restarts the server with the data on its disk. */
  async start(): Promise<void> {
    this.launch()
    await this.waitUntilHealthy()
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

  async kill(): Promise<void> {
    await this.#process.kill()
  }

  async stop(): Promise<void> {
    await this.#process.stop()
  }
}

/** A cluster of three voting members. */
export class EtcdCluster {
  readonly nodes: readonly EtcdServer[]
  readonly #network: PeerNetwork | undefined

  private constructor(nodes: readonly EtcdServer[], network: PeerNetwork | undefined) {
    this.nodes = nodes
    this.#network = network
  }

  /**
   * With `cuttable`, the traffic between members goes through proxies in this process, so that `isolate` can cut it.
   * The test must then not block its event loop for as long as an election takes.
   */
  static async start({ cuttable = false } = {}): Promise<EtcdCluster> {
    const allocated = await allocateMembers(3)
    const network = cuttable ? await PeerNetwork.start(allocated.map(({ peerPort }) => peerPort)) : undefined
    const members = allocated.map((member, i) => ({
      ...member,
      advertisedPeerPort: network?.ports[i] ?? member.peerPort,
    }))
    const initialCluster = members
      .map(({ name, advertisedPeerPort }) => `${name}=http://${HOST}:${advertisedPeerPort}`)
      .join(',')

    const nodes = members.map((member) => new EtcdServer(member, initialCluster, ['--unsafe-no-fsync']))
    for (const node of nodes) node.launch()
    await Promise.all(nodes.map((node) => node.waitUntilHealthy()))
    network?.setMemberIds(await Promise.all(nodes.map((node) => node.readMemberId())))
    return new EtcdCluster(nodes, network)
  }

  /** Isolates these members from their peers; clients still reach them. The cluster must be `cuttable`. */
  isolate(...nodes: readonly EtcdServer[]): void {
    this.#network?.cutOff(...nodes.map((node) => this.nodes.indexOf(node)))
  }

  heal(): void {
    this.#network?.heal()
  }

  get urls(): string[] {
    return this.nodes.map(({ url }) => url)
  }

  /** Waits until a member reports itself as the leader, and returns it. Members that do not respond are skipped. */
  async waitForLeader(): Promise<EtcdServer> {
    return await waitUntil(
      'a leader',
      async () => {
        for (const node of this.nodes) {
          const status = await postToGateway(node.url, '/v3/maintenance/status', {}).catch(() => undefined)
          if (status?.leader === undefined) continue
          if (status.leader === (status.header as { member_id?: string } | undefined)?.member_id) return node
        }
        return undefined
      },
      60_000,
    )
  }

  async stop(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop()))
    await this.#network?.close()
  }
}

/** Reserves the ports and creates the folder of each member. */
async function allocateMembers(count: number): Promise<Member[]> {
  const members: Member[] = []
  for (let i = 0; i < count; i++) {
    const folder = createServerFolder('etcd')
    members.push({ name: `n${i}`, port: await freePort(), peerPort: await freePort(), folder })
  }
  return members
}

/** A timeout for `postToGateway` that outlasts a stall. The default is short, for servers that a test has frozen. */
export const LONG_TIMEOUT_MS = 60_000

/** Sends one request directly to etcd's JSON gateway, as curl would. Rejects unless the status is 200. */
export async function postToGateway(
  url: string,
  path: string,
  body: unknown,
  timeoutMs = 3_000,
): Promise<Record<string, unknown>> {
  const init = { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(timeoutMs) }
  const response = await fetch(url + path, init)
  const responseBody = (await response.json()) as Record<string, unknown>
  if (response.status !== 200) throw new Error(JSON.stringify(responseBody))
  return responseBody
}

/** Runs etcdctl. */
export async function etcdctl(url: string, ...command: string[]): Promise<string> {
  const env = { ...process.env, ETCDCTL_API: '3' }
  const { stdout } = await exec(programPath('etcdctl'), ['--endpoints', url, ...command], { timeout: 20_000, env })
  return stdout.trim()
}

/**
 * Enables authentication, and creates the user `app` (password `p`), which can read and write the keys under
 * `holdfast/`. `tlsFlags` are passed to etcdctl.
 */
export async function enableAuth(url: string, ...tlsFlags: string[]): Promise<void> {
  const runEtcdctl = (...command: string[]) => etcdctl(url, ...tlsFlags, ...command)

  await runEtcdctl('user', 'add', 'root:r')
  await runEtcdctl('user', 'grant-role', 'root', 'root').catch(async () => {
    await runEtcdctl('role', 'add', 'root')
    await runEtcdctl('user', 'grant-role', 'root', 'root')
  })

  await runEtcdctl('user', 'add', 'app:p')
  await runEtcdctl('role', 'add', 'leases')
  await runEtcdctl('role', 'grant-permission', 'leases', 'readwrite', '--prefix=true', 'holdfast/')
  await runEtcdctl('user', 'grant-role', 'app', 'leases')

  await runEtcdctl('auth', 'enable')
}

/** Calls `enableAuth`, and returns the headers that authenticate a request as root. */
export async function enableAuthAndLogIn(url: string): Promise<{ readonly authorization: string }> {
  await enableAuth(url)
  const { token } = await postToGateway(url, '/v3/auth/authenticate', { name: 'root', password: 'r' })
  return { authorization: String(token) }
}

/** Invalidates all auth tokens of the user `app`, by setting its password to the same value again. */
export async function invalidateAuthTokens(url: string, headers: { readonly authorization: string }): Promise<void> {
  const body = JSON.stringify({ name: 'app', password: 'p' })
  await fetch(`${url}/v3/auth/user/changepw`, { method: 'POST', headers, body })
}
