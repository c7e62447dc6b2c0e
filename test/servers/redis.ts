// Real Redis servers for the tests, on free ports, as child processes: one server, a primary with a replica and three
// sentinels, or a Cluster of three masters.
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { Redis } from 'ioredis5' // sends no commands of its own, so that tests can count commands
import { createServerFolder } from './folders.js'
import { freePort } from './ports.js'
import { type ProgramName, programPath } from './programs.js'
import { ServerProcess } from './server-process.js'
import { waitUntil } from './waiting.js'

const run = promisify(execFile)
const HOST = '127.0.0.1'
/** How long a server may be silent outside `failOverTo`. A busy machine must not cause a failover. */
const SILENCE_MS = 600_000
/** An election with split votes is repeated only after about ten seconds. */
const FAILOVER_MS = 120_000
/** The time limit for a test that calls `failOverTo`. */
export const FAILOVER_TEST_TIMEOUT_MS = 2 * FAILOVER_MS

/**
 * Runs a command on a server and gives its answer as text, as `redis-cli` does: an error as its message, a list line by
 * line. It does so in this process, since starting a program for each command would stall the clients under test.
 */
export async function redisCli(
  at: number | { port: number; db: number; password?: string },
  ...[command = '', ...args]: string[]
): Promise<string> {
  const client = new Redis({
    ...(typeof at === 'number' ? { port: at } : at),
    host: HOST,
    lazyConnect: true,
    enableReadyCheck: false,
    disableClientInfo: true,
    retryStrategy: () => null,
    commandTimeout: 10_000,
  })
  client.on('error', () => {})
  try {
    await client.connect()
    return textOf(await client.call(command, ...args)).trim()
  } catch (error) {
    if (error instanceof Error && error.name === 'ReplyError') return error.message
    throw error
  } finally {
    client.disconnect()
  }
}

const textOf = (answer: unknown): string =>
  Array.isArray(answer) ? answer.map(textOf).join('\n') : String(answer ?? '')

/** For polls of a server that starts or changes its role. Sentinel kills all connections of such a server. */
export const tryRedisCli = (port: number, ...command: string[]) => redisCli(port, ...command).catch(() => '')

export const hasReplicationInfo = async ({ port }: { port: number }, text: string) =>
  (await tryRedisCli(port, 'info', 'replication')).includes(text)

/** Redis 6 has no sharded Pub/Sub, and its ACLs and scripts differ from those of later versions. */
export const isRedis6 = async () =>
  !usesValkey && (await run(programPath('redis-server'), ['--version'])).stdout.includes(' v=6.')

const promotionOf = ({ port }: RedisServer) =>
  waitUntil('the promotion', async () => (await tryRedisCli(port, 'role')).startsWith('master'), FAILOVER_MS)

let usesValkey = false

/** Makes every server that this test file starts from now on a Valkey. */
export function useValkey(): void {
  usesValkey = true
}

/** One process of Redis. */
export class RedisServer {
  readonly port: number
  readonly folder: string
  readonly #process: ServerProcess

  constructor(
    port: number,
    args: readonly string[] = [],
    program: ProgramName = 'redis-server',
    folder = createServerFolder('redis'),
  ) {
    this.port = port
    this.folder = folder
    const common = ['--port', String(port), '--bind', HOST, '--dir', folder]
    const unsaved = ['--save', '', '--appendonly', 'no', '--repl-diskless-sync-delay', '0']
    const all = program === 'redis-sentinel' ? args : [...common, ...unsaved, ...args]
    const asSentinel = usesValkey && program === 'redis-sentinel' ? ['--sentinel'] : []
    const path = programPath(usesValkey ? 'valkey-server' : program)
    this.#process = new ServerProcess({ program: path, args: [...all, ...asSentinel], folder })
  }

  /** A sentinel with these lines in its configuration. */
  static async startSentinel(...lines: string[]): Promise<RedisServer> {
    const [port, folder] = [await freePort(), createServerFolder('sentinel')]
    const config = join(folder, 'sentinel.conf')
    writeFileSync(config, [`port ${port}`, `bind ${HOST}`, `dir ${folder}`, ...lines, ''].join('\n'))
    const sentinel = new RedisServer(port, [config], 'redis-sentinel', folder)
    await sentinel.start()
    return sentinel
  }

  static async start(...args: string[]): Promise<RedisServer> {
    const server = new RedisServer(await freePort(), args)
    await server.start()
    return server
  }

  /** A replica that has the primary's data. Before that, Redis accepts a FAILOVER, and then aborts it. */
  static async startReplicaOf(primary: { port: number }): Promise<RedisServer> {
    const replica = await RedisServer.start('--replicaof', HOST, String(primary.port))
    await waitUntil('the data of the replica', () => hasReplicationInfo(replica, 'master_link_status:up'))
    await waitUntil('the replica', () => hasReplicationInfo(primary, 'state=online'))
    return replica
  }

  /** A Cluster of one node, which has all slots: as a managed service behind one address. */
  static async startSingleNodeCluster(...args: string[]): Promise<RedisServer> {
    const cluster = ['--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf', '--cluster-announce-ip', HOST]
    const server = await RedisServer.start(...cluster, ...args)
    const password = args[args.indexOf('--requirepass') + 1]
    const at = { port: server.port, db: 0, ...(args.includes('--requirepass') && { password }) }
    await redisCli(at, 'cluster', 'addslots', ...Array.from({ length: 16_384 }, (_, slot) => String(slot)))
    await waitUntil('the slots', async () => (await redisCli(at, 'cluster', 'info')).includes('state:ok'))
    return server
  }

  /** Starts it, also again. It has no data then, unless its arguments make it save. */
  async start(): Promise<void> {
    await this.#process.start(async () => /PONG|NOAUTH|LOADING|NOPERM/.test(await tryRedisCli(this.port, 'ping')))
  }

  /** Kills it: data that is not on disk is lost. */
  async kill(): Promise<void> {
    await this.#process.kill()
  }

  /** Pauses it until `thaw`: connections stay open, and nothing is answered. */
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

  async stop(): Promise<void> {
    await this.#process.stop()
  }
}

async function setNodeTimeout(nodes: readonly RedisServer[], ms: number): Promise<void> {
  await Promise.all(nodes.map(({ port }) => tryRedisCli(port, 'config', 'set', 'cluster-node-timeout', String(ms))))
}

/** Three masters that share the slots, each with a replica if that is asked for. */
export class RedisCluster {
  readonly nodes: readonly RedisServer[]
  readonly replicas: readonly RedisServer[]

  private constructor(all: readonly RedisServer[]) {
    this.nodes = all.slice(0, 3)
    this.replicas = all.slice(3)
  }

  static async start({ replicas = false } = {}): Promise<RedisCluster> {
    const nodes: RedisServer[] = []
    for (let i = 0; i < (replicas ? 6 : 3); i++) {
      const args = ['--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf', '--cluster-node-timeout', '2000']
      nodes.push(await RedisServer.start(...args))
    }
    const hosts = nodes.map(({ port }) => `${HOST}:${port}`)
    await run(programPath('redis-cli'), [
      '--cluster',
      'create',
      ...hosts,
      '--cluster-replicas',
      replicas ? '1' : '0',
      '--cluster-yes',
    ])
    for (const { port } of nodes) {
      await waitUntil('the cluster', async () => (await tryRedisCli(port, 'cluster', 'info')).includes('state:ok'))
    }
    const cluster = new RedisCluster(nodes)
    for (const { port } of cluster.replicas) {
      await waitUntil('the replicas', async () =>
        (await tryRedisCli(port, 'info', 'replication')).includes('master_link_status:up'),
      )
    }
    await setNodeTimeout(nodes, SILENCE_MS)
    return cluster
  }

  get ports(): number[] {
    return this.nodes.map(({ port }) => port)
  }

  /** The node that has a slot. */
  async findSlotOwner(slot: number): Promise<{ port: number; id: string }> {
    const lines = (await redisCli(this.nodes[0]?.port ?? 0, 'cluster', 'nodes')).split('\n')
    for (const line of lines) {
      const [id = '', address = '', , , , , , , ...ranges] = line.split(' ')
      const has = ranges.some((range) => {
        const [from = '', to = from] = range.split('-')
        return slot >= Number(from) && slot <= Number(to)
      })
      if (has) return { id, port: Number(/:(\d+)@/.exec(address)?.[1]) }
    }
    throw new Error(`no node has slot ${slot}`)
  }

  /** Moves a slot with its keys to another node. `between` is called when `after` keys have moved, by default all. */
  async moveSlot(slot: number, between: () => Promise<void> = async () => {}, after = 100): Promise<void> {
    const from = await this.findSlotOwner(slot)
    const target = this.nodes.find(({ port }) => port !== from.port)
    if (target === undefined) throw new Error('no other node')
    const to = await redisCli(target.port, 'cluster', 'myid')
    await redisCli(target.port, 'cluster', 'setslot', String(slot), 'importing', from.id)
    await redisCli(from.port, 'cluster', 'setslot', String(slot), 'migrating', to)
    const keys = (await redisCli(from.port, 'cluster', 'getkeysinslot', String(slot), '100'))
      .split('\n')
      .filter(Boolean)
    const migrate = async (some: string[]) => {
      for (const key of some) await redisCli(from.port, 'migrate', HOST, String(target.port), key, '0', '5000')
    }
    await migrate(keys.slice(0, after))
    await between()
    await migrate(keys.slice(after))
    for (const { port } of [target, ...this.nodes.filter((node) => node !== target)]) {
      await redisCli(port, 'cluster', 'setslot', String(slot), 'node', to)
    }
  }

  /** The node that has a slot, and its replica. */
  async findShard(slot: number): Promise<{ node: RedisServer; replica: RedisServer }> {
    const { port } = await this.findSlotOwner(slot)
    const node = this.nodes.find((one) => one.port === port)
    for (const replica of this.replicas) {
      const of = /master_port:(\d+)/.exec(await redisCli(replica.port, 'info', 'replication'))?.[1]
      if (node !== undefined && Number(of) === port) return { node, replica }
    }
    throw new Error(`the node on port ${port} has no replica`)
  }

  /** Lets the nodes notice that the master of this replica is gone, and waits until the replica serves its slots. */
  async failOverTo(replica: RedisServer, frozen?: RedisServer): Promise<void> {
    const all = [...this.nodes, ...this.replicas].filter((server) => server !== frozen)
    await setNodeTimeout(all, 2_000)
    await promotionOf(replica)
    await setNodeTimeout(all, SILENCE_MS)
    for (const { port } of all) {
      await waitUntil('the cluster', async () => !(await tryRedisCli(port, 'cluster', 'info')).includes('state:fail'))
    }
  }

  async stop(): Promise<void> {
    await Promise.all([...this.nodes, ...this.replicas].map((node) => node.stop()))
  }
}

/** A primary with a replica, watched by three sentinels. */
export class RedisReplication {
  readonly name = 'holdfast'
  readonly servers: readonly RedisServer[]
  readonly sentinels: readonly RedisServer[]

  private constructor(servers: readonly RedisServer[], sentinels: readonly RedisServer[]) {
    this.servers = servers
    this.sentinels = sentinels
  }

  static async start(): Promise<RedisReplication> {
    const primary = await RedisServer.start()
    const replica = await RedisServer.startReplicaOf(primary)
    const sentinels: RedisServer[] = []
    for (let i = 0; i < 3; i++) {
      const sentinel = await RedisServer.startSentinel(
        `sentinel monitor holdfast ${HOST} ${primary.port} 2`,
        `sentinel down-after-milliseconds holdfast ${SILENCE_MS}`,
        'sentinel failover-timeout holdfast 5000',
      )
      // After a stall of two seconds a sentinel would do nothing for 30 seconds (TILT mode).
      await redisCli(sentinel.port, 'sentinel', 'debug', 'tilt-trigger', String(SILENCE_MS))
      // The sentinels find each other by these messages.
      await redisCli(sentinel.port, 'sentinel', 'debug', 'publish-period', '100')
      sentinels.push(sentinel)
    }
    for (const { port } of sentinels) {
      await waitUntil('the sentinels', async () => {
        const words = (await tryRedisCli(port, 'sentinel', 'master', 'holdfast')).split('\n')
        const field = (name: string) => words[words.indexOf(name) + 1]
        return field('num-other-sentinels') === '2' && field('num-slaves') === '1'
      })
    }
    for (const { port } of sentinels) await redisCli(port, 'sentinel', 'debug', 'publish-period', '2000') // the default
    return new RedisReplication([primary, replica], sentinels)
  }

  get sentinelPorts(): number[] {
    return this.sentinels.map(({ port }) => port)
  }

  /** The port of the primary, as the sentinel on this port sees it. */
  async readPrimaryPort(port = this.sentinels[0]?.port ?? 0): Promise<number> {
    return Number((await redisCli(port, 'sentinel', 'get-master-addr-by-name', this.name)).split('\n')[1])
  }

  /** Lets the sentinels notice that the primary was killed, and waits until all of them name the replica instead. */
  async failOverTo(replica: RedisServer): Promise<void> {
    await this.#setDownAfter(1_000)
    await promotionOf(replica)
    for (const port of this.sentinelPorts) {
      await waitUntil('the new primary', async () => (await this.readPrimaryPort(port)) === replica.port, FAILOVER_MS)
    }
    await this.#setDownAfter(SILENCE_MS)
  }

  async #setDownAfter(ms: number): Promise<void> {
    const setting = ['down-after-milliseconds', String(ms)]
    await Promise.all(this.sentinelPorts.map((port) => redisCli(port, 'sentinel', 'set', this.name, ...setting)))
  }

  async stop(): Promise<void> {
    await Promise.all([...this.sentinels, ...this.servers].map((server) => server.stop()))
  }
}
