// Real etcd servers for the tests: private instances on free ports, started as children of the test process, stopped by
// their process. Alone, or three that form a cluster.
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
  /** Where the other members dial it, when that is not where it listens. */
  readonly dialedAt?: number
  readonly folder: string
}

/** For a server that takes nothing but TLS: what it is started with, and how a client reaches it. */
export interface EtcdTlsOptions {
  readonly args: readonly string[]
  readonly fetch: EtcdFetch
}

/** One process of etcd. */
export class EtcdServer {
  readonly port: number
  readonly folder: string
  readonly #secure: EtcdTlsOptions | undefined
  readonly #process: ServerProcess

  constructor(
    { name, port, peerPort, dialedAt = peerPort, folder }: Member,
    cluster: string,
    more: readonly string[],
    secure?: EtcdTlsOptions,
  ) {
    this.port = port
    this.folder = folder
    this.#secure = secure
    const args = [
      ...['--name', name, '--data-dir', join(folder, 'data')],
      ...['--listen-client-urls', this.url, '--advertise-client-urls', this.url],
      ...['--listen-peer-urls', `http://${HOST}:${peerPort}`, '--initial-cluster', cluster],
      ...['--initial-advertise-peer-urls', `http://${HOST}:${dialedAt}`],
      ...['--bcrypt-cost', '4'], // The cheapest: a login otherwise costs 64 times the processor time.
      ...['--logger', 'zap', '--log-level', 'panic', ...more, ...(secure?.args ?? [])],
    ]
    this.#process = new ServerProcess({ program: programPath('etcd'), args, folder })
  }

  /** By default nothing waits for the disk. */
  static async start(more: readonly string[] = ['--unsafe-no-fsync'], secure?: EtcdTlsOptions): Promise<EtcdServer> {
    const [member] = await members(1)
    if (member === undefined) throw new Error('no member')
    const server = new EtcdServer(member, `${member.name}=http://${HOST}:${member.peerPort}`, more, secure)
    await server.start()
    return server
  }

  get url(): string {
    return `${this.#secure === undefined ? 'http' : 'https'}://${HOST}:${this.port}`
  }

  launch(): void {
    this.#process.launch()
  }

  async waitUntilHealthy(): Promise<void> {
    await this.#process.waitUntilReady(async () => {
      try {
        const signal = AbortSignal.timeout(2_000)
        if (this.#secure === undefined) return (await fetch(`${this.url}/health`, { signal })).status === 200
        // It answers HTTP when it is ready, be it that the method is wrong.
        return (
          (await this.#secure.fetch(`${this.url}/health`, { method: 'POST', headers: {}, body: '', signal })).status > 0
        )
      } catch {
        return false
      }
    })
  }

  /** What the members call it, as hexadecimal digits. */
  async readMemberId(): Promise<string> {
    const { header } = await postToGateway(this.url, '/v3/maintenance/status', {})
    return BigInt((header as { member_id: string }).member_id).toString(16)
  }

  /** Starts it, again with what is on its disk. */
  async start(): Promise<void> {
    this.launch()
    await this.waitUntilHealthy()
  }

  /** It keeps its connections, and answers nothing until `thaw`. */
  freeze(): Promise<void> {
    return this.#process.freeze()
  }

  thaw(): void {
    this.#process.thaw()
  }

  /** Lets this process end while it runs. */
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
   * `cuttable`: the members' network goes through this process, which then must not be busy for as long as an election
   * takes.
   */
  static async start({ cuttable = false } = {}): Promise<EtcdCluster> {
    const made = await members(3)
    const network = cuttable ? await PeerNetwork.start(made.map(({ peerPort }) => peerPort)) : undefined
    const all = made.map((member, i) => ({ ...member, dialedAt: network?.ports[i] ?? member.peerPort }))
    const cluster = all.map(({ name, dialedAt }) => `${name}=http://${HOST}:${dialedAt}`).join(',')
    const nodes = all.map((member) => new EtcdServer(member, cluster, ['--unsafe-no-fsync']))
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

  /** The member that leads now, as those that answer see it. */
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

async function members(count: number): Promise<Member[]> {
  const made: Member[] = []
  for (let i = 0; i < count; i++) {
    const folder = createServerFolder('etcd')
    made.push({ name: `n${i}`, port: await freePort(), peerPort: await freePort(), folder })
  }
  return made
}

/** A timeout for `post` that outlasts a stall. The default is short, for servers that a test has frozen. */
export const LONG_TIMEOUT_MS = 60_000

/** One request to a gateway, as a person with curl would send it. */
export async function postToGateway(
  url: string,
  path: string,
  body: unknown,
  timeoutMs = 3_000,
): Promise<Record<string, unknown>> {
  const init = { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(timeoutMs) }
  const response = await fetch(url + path, init)
  const answer = (await response.json()) as Record<string, unknown>
  if (response.status !== 200) throw new Error(JSON.stringify(answer))
  return answer
}

/** Runs etcdctl. */
export async function etcdctl(url: string, ...command: string[]): Promise<string> {
  const env = { ...process.env, ETCDCTL_API: '3' }
  const { stdout } = await exec(programPath('etcdctl'), ['--endpoints', url, ...command], { timeout: 20_000, env })
  return stdout.trim()
}

/**
 * Switches authentication on. The user `app`, password `p`, has rights for what is under `holdfast/`. `tls`: flags of
 * etcdctl.
 */
export async function enableAuth(url: string, ...tls: string[]): Promise<void> {
  const ctl = (...command: string[]) => etcdctl(url, ...tls, ...command)
  await ctl('user', 'add', 'root:r')
  await ctl('user', 'grant-role', 'root', 'root').catch(async () => {
    await ctl('role', 'add', 'root')
    await ctl('user', 'grant-role', 'root', 'root')
  })
  await ctl('user', 'add', 'app:p')
  await ctl('role', 'add', 'leases')
  await ctl('role', 'grant-permission', 'leases', 'readwrite', '--prefix=true', 'holdfast/')
  await ctl('user', 'grant-role', 'app', 'leases')
  await ctl('auth', 'enable')
}

/** The same. Gives the headers with which root sends requests. */
export async function enableAuthAndLogIn(url: string): Promise<{ readonly authorization: string }> {
  await enableAuth(url)
  const { token } = await postToGateway(url, '/v3/auth/authenticate', { name: 'root', password: 'r' })
  return { authorization: String(token) }
}

/** All tokens of the user are void from now on; its password is what it was. */
export async function invalidateAuthTokens(url: string, headers: { readonly authorization: string }): Promise<void> {
  const body = JSON.stringify({ name: 'app', password: 'p' })
  await fetch(`${url}/v3/auth/user/changepw`, { method: 'POST', headers, body })
}
