// Real MongoDB servers for the tests, on free ports: standalone, or as the members of a replica set.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { type Document, MongoClient, type MongoClientOptions } from 'mongodb'
import { createServerFolder } from './folders.js'
import { freePort } from './ports.js'
import { programPath } from './programs.js'
import { ServerProcess } from './server-process.js'
import { waitUntil } from './waiting.js'

const HOST = '127.0.0.1'
const COMMON_ARGS = [
  ...['--bind_ip', HOST, '--nounixsocket', '--quiet'],
  ...['enableTestCommands=1', 'diagnosticDataCollectionEnabled=false'].flatMap((parameter) => [
    '--setParameter',
    parameter,
  ]),
]

export interface MongodbServerOptions {
  /** Additional command-line arguments. */
  readonly args?: readonly string[]
}

interface ReplicaSetOptions extends MongodbServerOptions {
  readonly name?: string
  readonly electionTimeoutMs?: number
}

/** One `mongod` or `mongos`. */
export class MongodbServer {
  readonly port: number
  readonly folder = createServerFolder('mongodb')
  readonly #process: ServerProcess

  private constructor(port: number, { args = [] }: MongodbServerOptions, isRouter = false) {
    const { folder } = this
    this.port = port
    mkdirSync(join(folder, 'data'))
    const storageArgs = isRouter ? [] : ['--dbpath', join(folder, 'data'), '--wiredTigerCacheSizeGB', '0.25']
    this.#process = new ServerProcess({
      program: programPath(isRouter ? 'mongos' : 'mongod'),
      args: [...COMMON_ARGS, '--port', String(port), ...storageArgs, ...args],
      folder,
    })
  }

  /** A server without replication, and so without transactions. */
  static async startStandalone(options: MongodbServerOptions = {}): Promise<MongodbServer> {
    const server = new MongodbServer(await freePort(), options)
    await server.start()
    return server
  }

  /** A replica set of one member. */
  static async start(options: MongodbServerOptions = {}): Promise<MongodbServer> {
    return (await MongodbServer.startReplicaSet([{}], options))[0] as MongodbServer
  }

  /** A replica set with one member for each entry of `members`, which holds that member's settings. */
  static async startReplicaSet(
    members: readonly Document[] = [{}, {}, {}],
    { args = [], electionTimeoutMs = 10_000, name = 'rs', ...options }: ReplicaSetOptions = {},
  ): Promise<MongodbServer[]> {
    const memberArgs = ['--replSet', name, '--oplogSize', '64', ...args]
    const servers = await Promise.all(
      members.map(() => MongodbServer.startStandalone({ ...options, args: memberArgs })),
    )

    const [first] = servers as [MongodbServer]
    await first.adminCommand({
      replSetInitiate: {
        _id: name,
        members: servers.map(({ host }, _id) => ({ _id, host, ...members[_id] })),
        settings: { electionTimeoutMillis: electionTimeoutMs, heartbeatIntervalMillis: 500 },
      },
    })

    const isUp = ({ isWritablePrimary, secondary, arbiterOnly }: Document) =>
      isWritablePrimary || secondary || arbiterOnly
    for (const server of servers)
      await waitUntil('a member', async () => isUp(await server.adminCommand({ hello: 1 })), 60_000)

    // Without `stepUp`, the first election starts only after the election timeout.
    const readPrimaryHost = async () => (await first.adminCommand({ hello: 1 })).primary
    await waitUntil('an election', async () => (await readPrimaryHost()) ?? first.stepUp(), 60_000)
    await waitForPrimary(servers)
    return servers
  }

  /** A router, and a config server that is also the only shard. Needs MongoDB 8.0. */
  static async startSharded(): Promise<[router: MongodbServer, shard: MongodbServer]> {
    const shard = await MongodbServer.start({ args: ['--configsvr'] })
    const router = new MongodbServer(await freePort(), { args: ['--configdb', `rs/${shard.host}`] }, true)
    await router.start()
    await router.adminCommand({ transitionFromDedicatedConfigServer: 1 })
    return [router, shard]
  }

  get host(): string {
    return `${HOST}:${this.port}`
  }

  /** The URL of the database `test` on this server alone. */
  get url(): string {
    return `mongodb://${this.host}/test?directConnection=true`
  }

  client(options: MongoClientOptions = {}): MongoClient {
    return new MongoClient(this.url, options)
  }

  /** Runs a command on a new connection. */
  async adminCommand(command: Document): Promise<Document> {
    const client = this.client({ serverSelectionTimeoutMS: 10_000, minHeartbeatFrequencyMS: 50 })
    try {
      return await client.db('admin').command(command)
    } finally {
      await client.close()
    }
  }

  /** Starts an election, and returns whether this member has won it. */
  stepUp(): Promise<boolean> {
    return this.adminCommand({ replSetStepUp: 1 }).then(Boolean, () => false)
  }

  /** Starts the server with the data on its disk. */
  start(): Promise<void> {
    return this.#process.start(() => this.adminCommand({ hello: 1 }).catch(() => false))
  }

  get isRunning(): boolean {
    return this.#process.pid !== undefined
  }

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

  /** Kills the server, as a power failure does. */
  kill(): Promise<void> {
    return this.#process.kill()
  }

  stop(): Promise<void> {
    return this.#process.stop()
  }
}

/** The URL of the database `test` on a replica set. */
export const replicaSetUrl = (servers: readonly MongodbServer[]): string =>
  `mongodb://${servers.map(({ host }) => host).join(',')}/test?replicaSet=rs`

/** Waits until one of the running members accepts writes. */
export function waitForPrimary(servers: readonly MongodbServer[]): Promise<MongodbServer> {
  const findPrimary = async () => {
    for (const server of servers.filter(({ isRunning }) => isRunning)) {
      if ((await server.adminCommand({ hello: 1 }).catch(() => undefined))?.isWritablePrimary) return server
    }
    return undefined
  }
  return waitUntil('a primary', findPrimary, 90_000)
}

/** Makes one of the candidates the primary, without waiting for an election timeout. */
export async function electPrimary(candidates: readonly MongodbServer[]): Promise<void> {
  let attempt = 0
  await waitUntil('an election', () => candidates[attempt++ % candidates.length]?.stepUp(), 90_000)
  await waitForPrimary(candidates)
}
