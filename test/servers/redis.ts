// Real Redis servers for the tests, on free ports, as child processes: one server, a primary with a replica and three
// sentinels, or a Cluster of three primaries.
import { execFile } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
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
/** How long a server may be unresponsive outside `failOverTo`. A busy machine must not cause a failover. */
const MAX_UNRESPONSIVE_MS = 600_000
/** An election with split votes is repeated only after about ten seconds. */
const FAILOVER_TIMEOUT_MS = 120_000
/** The time limit for a test that calls `failOverTo`. */
export const FAILOVER_TEST_TIMEOUT_MS = 2 * FAILOVER_TIMEOUT_MS

/**
 * Runs a command and returns its response as text, as `redis-cli` does: the message of an error, and one line for each
 * item of a list. It uses a client in this process, since spawning a program each time would stall the tested clients.
 */
export async function redisCli(
  target: number | { port: number; db: number; password?: string },
  ...[command = '', ...args]: string[]
): Promise<string> {
  const client = new Redis({
    ...(typeof target === 'number' ? { port: target } : target),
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
    return formatResponse(await client.call(command, ...args)).trim()
  } catch (error) {
    if (error instanceof Error && error.name === 'ReplyError') return error.message
    throw error
  } finally {
    client.disconnect()
  }
}

const formatResponse = (response: unknown): string =>
  Array.isArray(response) ? response.map(formatResponse).join('\n') : String(response ?? '')

/**
 * Like `redisCli`, but returns '' if the connection fails. Use it to poll a server that is starting or changing its
 * role, since Sentinel kills all connections of a server whose role it changes.
 */
export const tryRedisCli = (port: number, ...command: string[]) => redisCli(port, ...command).catch(() => '')

export const hasReplicationInfo = async ({ port }: { port: number }, text: string) =>
  (await tryRedisCli(port, 'info', 'replication')).includes(text)

/** Redis 6 has no sharded Pub/Sub, and its ACLs and scripts differ from those of later versions. */
export const isRedis6 = async () =>
  !usesValkey && (await run(programPath('redis-server'), ['--version'])).stdout.includes(' v=6.')

/** Rejects with the end of the replica's log, which says why it was not promoted. */
async function waitForPromotion({ port, folder }: RedisServer): Promise<void> {
  const isPrimary = async () => (await tryRedisCli(port, 'role')).startsWith('master')
  try {
    await waitUntil('the promotion', isPrimary, FAILOVER_TIMEOUT_MS)
  } catch (cause) {
    const logLines = readFileSync(join(folder, 'log'), 'utf8').split('\n')
    // The replica logs every attempt to reconnect to its old primary.
    const otherLines = logLines.filter((line) => !/to (MASTER|PRIMARY)|sync started|for SYNC/.test(line))
    throw new Error(`the replica was not promoted (${String(cause)}):\n${otherLines.slice(-20).join('\n')}`, { cause })
  }
}

let usesValkey = false

/** Makes this test file start Valkey instead of Redis from now on. */
export function useValkey(): void {
  usesValkey = true
}

/** One Redis process. */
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
    const commonArgs = ['--port', String(port), '--bind', HOST, '--dir', folder]
    const noPersistenceArgs = ['--save', '', '--appendonly', 'no', '--repl-diskless-sync-delay', '0']
    const redisArgs = program === 'redis-sentinel' ? args : [...commonArgs, ...noPersistenceArgs, ...args]
    const valkeyArgs = usesValkey && program === 'redis-sentinel' ? ['--sentinel'] : []
    const path = programPath(usesValkey ? 'valkey-server' : program)
    this.#process = new ServerProcess({ program: path, args: [...redisArgs, ...valkeyArgs], folder })
  }

  /** A sentinel with these lines in its configuration. */
  static async startSentinel(...lines: string[]): Promise<RedisServer> {
    const port = await freePort()
    const folder = createServerFolder('sentinel')
    const configFile = join(folder, 'sentinel.conf')
    writeFileSync(configFile, [`port ${port}`, `bind ${HOST}`, `dir ${folder}`, ...lines, ''].join('\n'))

    const sentinel = new RedisServer(port, [configFile], 'redis-sentinel', folder)
    await sentinel.start()
    return sentinel
  }

  static async start(...args: string[]): Promise<RedisServer> {
    const server = new RedisServer(await freePort(), args)
    await server.start()
    return server
  }

  /** Starts a replica and waits until it has synced. Before that, Redis would accept a FAILOVER and then abort it. */
  static async startReplicaOf(primary: { port: number }, ...args: string[]): Promise<RedisServer> {
    const replica = await RedisServer.start('--replicaof', HOST, String(primary.port), ...args)
    await waitUntil('the replica has synced', () => hasReplicationInfo(replica, 'master_link_status:up'))
    await waitUntil('the primary lists its replica', () => hasReplicationInfo(primary, 'state=online'))
    return replica
  }

  /** Starts a Cluster whose only node owns all 16,384 slots, like a managed service behind one address. */
  static async startSingleNodeCluster(...args: string[]): Promise<RedisServer> {
    const clusterArgs = [
      '--cluster-enabled',
      'yes',
      '--cluster-config-file',
      'nodes.conf',
      '--cluster-announce-ip',
      HOST,
    ]
    const server = await RedisServer.start(...clusterArgs, ...args)

    const password = args[args.indexOf('--requirepass') + 1]
    const target = { port: server.port, db: 0, ...(args.includes('--requirepass') && { password }) }
    await redisCli(target, 'cluster', 'addslots', ...Array.from({ length: 16_384 }, (_, slot) => String(slot)))
    await waitUntil('the slots', async () => (await redisCli(target, 'cluster', 'info')).includes('state:ok'))
    return server
  }

  /** Starts or restarts the server. It comes up empty, unless its arguments enable persistence. */
  async start(): Promise<void> {
    await this.#process.start(async () => /PONG|NOAUTH|LOADING|NOPERM/.test(await tryRedisCli(this.port, 'ping')))
  }

  /** Kills the server, which loses all data that is not on disk. */
  async kill(): Promise<void> {
    await this.#process.kill()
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

  async stop(): Promise<void> {
    await this.#process.stop()
  }
}

async function setNodeTimeout(nodes: readonly RedisServer[], ms: number): Promise<void> {
  await Promise.all(nodes.map(({ port }) => tryRedisCli(port, 'config', 'set', 'cluster-node-timeout', String(ms))))
}

const countKnownReplicas = async ({ port }: RedisServer) =>
  (await tryRedisCli(port, 'cluster', 'nodes')).split('\n').filter((line) => line.includes('slave')).length

/** Three primaries (`nodes`) that share the slots, optionally with one replica each. */
export class RedisCluster {
  readonly nodes: readonly RedisServer[]
  readonly replicas: readonly RedisServer[]

  private constructor(servers: readonly RedisServer[]) {
    this.nodes = servers.slice(0, 3)
    this.replicas = servers.slice(3)
  }

  static async start({ replicas = false, serverArgs = [] as string[] } = {}): Promise<RedisCluster> {
    const args = ['--cluster-enabled', 'yes', '--cluster-config-file', 'nodes.conf', '--cluster-node-timeout', '2000']
    // By default, a replica would stop trying to take over about 30 seconds after it lost its primary.
    const retryForeverArgs = ['--cluster-replica-validity-factor', '0']
    const nodes: RedisServer[] = []
    for (let i = 0; i < (replicas ? 6 : 3); i++)
      nodes.push(await RedisServer.start(...args, ...retryForeverArgs, ...serverArgs))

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
    // Nodes learn of the replicas by gossip, and a primary does not vote for a replica that it does not know.
    for (const node of nodes) {
      await waitUntil('the gossip', async () => (await countKnownReplicas(node)) === cluster.replicas.length)
    }
    await setNodeTimeout(nodes, MAX_UNRESPONSIVE_MS)
    return cluster
  }

  get ports(): number[] {
    return this.nodes.map(({ port }) => port)
  }

  /** Returns the node that owns a slot. */
  async findSlotOwner(slot: number): Promise<{ port: number; id: string }> {
    const lines = (await redisCli(this.nodes[0]?.port ?? 0, 'cluster', 'nodes')).split('\n')
    for (const line of lines) {
      // A line of CLUSTER NODES has eight fixed fields, followed by the node's slot ranges.
      const [id = '', address = '', , , , , , , ...ranges] = line.split(' ')
      const ownsSlot = ranges.some((range) => {
        const [from = '', to = from] = range.split('-')
        return slot >= Number(from) && slot <= Number(to)
      })
      if (ownsSlot) return { id, port: Number(/:(\d+)@/.exec(address)?.[1]) }
    }
    throw new Error(`no node has slot ${slot}`)
  }

  /**
   * Moves a slot and its keys to another node. `duringMigration` runs while the slot is still migrating, after
   * `keysMovedFirst` keys have moved (by default, all of them).
   */
  async moveSlot(
    slot: number,
    duringMigration: () => Promise<void> = async () => {},
    keysMovedFirst = 100,
  ): Promise<void> {
    const source = await this.findSlotOwner(slot)
    const target = this.nodes.find(({ port }) => port !== source.port)
    if (target === undefined) throw new Error('no other node')

    const targetId = await redisCli(target.port, 'cluster', 'myid')
    await redisCli(target.port, 'cluster', 'setslot', String(slot), 'importing', source.id)
    await redisCli(source.port, 'cluster', 'setslot', String(slot), 'migrating', targetId)

    const keys = (await redisCli(source.port, 'cluster', 'getkeysinslot', String(slot), '100'))
      .split('\n')
      .filter(Boolean)
    const migrate = async (batch: string[]) => {
      for (const key of batch) await redisCli(source.port, 'migrate', HOST, String(target.port), key, '0', '5000')
    }
    await migrate(keys.slice(0, keysMovedFirst))
    await duringMigration()
    await migrate(keys.slice(keysMovedFirst))

    for (const { port } of [target, ...this.nodes.filter((node) => node !== target)]) {
      await redisCli(port, 'cluster', 'setslot', String(slot), 'node', targetId)
    }
  }

  /** Returns the node that owns a slot, and its replica. */
  async findShard(slot: number): Promise<{ node: RedisServer; replica: RedisServer }> {
    const { port } = await this.findSlotOwner(slot)
    const node = this.nodes.find((server) => server.port === port)
    for (const replica of this.replicas) {
      const primaryPort = /master_port:(\d+)/.exec(await redisCli(replica.port, 'info', 'replication'))?.[1]
      if (node !== undefined && Number(primaryPort) === port) return { node, replica }
    }
    throw new Error(`the node on port ${port} has no replica`)
  }

  /**
   * Shortens the node timeout so that the nodes notice that this replica's primary is gone, and waits until the replica
   * serves its slots. No commands are sent to `frozen`.
   */
  async failOverTo(replica: RedisServer, frozen?: RedisServer): Promise<void> {
    const servers = [...this.nodes, ...this.replicas].filter((server) => server !== frozen)
    await setNodeTimeout(servers, 2_000)
    await waitForPromotion(replica)
    await setNodeTimeout(servers, MAX_UNRESPONSIVE_MS)

    for (const { port } of servers) {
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

  static async start(...serverArgs: string[]): Promise<RedisReplication> {
    const primary = await RedisServer.start(...serverArgs)
    const replica = await RedisServer.startReplicaOf(primary, ...serverArgs)

    const sentinels: RedisServer[] = []
    for (let i = 0; i < 3; i++) {
      const sentinel = await RedisServer.startSentinel(
        `sentinel monitor holdfast ${HOST} ${primary.port} 2`,
        `sentinel down-after-milliseconds holdfast ${MAX_UNRESPONSIVE_MS}`,
        'sentinel failover-timeout holdfast 5000',
      )
      // After a stall of two seconds a sentinel would do nothing for 30 seconds (TILT mode).
      await redisCli(sentinel.port, 'sentinel', 'debug', 'tilt-trigger', String(MAX_UNRESPONSIVE_MS))
      // Sentinels discover each other through the messages that they publish, so a short period speeds up the start.
      await redisCli(sentinel.port, 'sentinel', 'debug', 'publish-period', '100')
      sentinels.push(sentinel)
    }

    for (const { port } of sentinels) {
      await waitUntil('the sentinels', async () => {
        // Field names and their values alternate.
        const lines = (await tryRedisCli(port, 'sentinel', 'master', 'holdfast')).split('\n')
        const field = (name: string) => lines[lines.indexOf(name) + 1]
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

  /** Lets the sentinels notice that the primary was killed, and waits until they all report the replica as primary. */
  async failOverTo(replica: RedisServer): Promise<void> {
    await this.#setDownAfter(1_000)
    await waitForPromotion(replica)
    for (const port of this.sentinelPorts) {
      await waitUntil(
        'the new primary',
        async () => (await this.readPrimaryPort(port)) === replica.port,
        FAILOVER_TIMEOUT_MS,
      )
    }
    await this.#setDownAfter(MAX_UNRESPONSIVE_MS)
  }

  async #setDownAfter(ms: number): Promise<void> {
    const setting = ['down-after-milliseconds', String(ms)]
    await Promise.all(this.sentinelPorts.map((port) => redisCli(port, 'sentinel', 'set', this.name, ...setting)))
  }

  async stop(): Promise<void> {
    await Promise.all([...this.sentinels, ...this.servers].map((server) => server.stop()))
  }
}
