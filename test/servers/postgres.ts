// Real PostgreSQL servers for the tests, on free ports. A server can have a standby, a proxy (PgBouncer or Pgpool-II)
// or an adjustable clock.
import { execFile } from 'node:child_process'
import { appendFileSync, existsSync, readFileSync, realpathSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { createServerFolder, fillFromTemplate, serverUser } from './folders.js'
import { freePort } from './ports.js'
import { findProgram, type ProgramName, programPath, programPathForMajor } from './programs.js'
import { initServerClock, setServerClock } from './server-clock.js'
import { ServerProcess } from './server-process.js'
import { waitUntil } from './waiting.js'

const run = promisify(execFile)
const HOST = '127.0.0.1'
const INITDB_ARGS = ['-U', 'postgres', '-A', 'trust', '-E', 'UTF8', '--no-sync', '--no-locale']

/** Starting a standby needs `pg_basebackup`, which some builds do not include. */
export const canStartStandby = findProgram('pg_basebackup') !== undefined

/** Copies of a template share its system identifier, so each running server uses a different template. */
const templatesInUse = new Set<number>()

function takeTemplateNumber(): number {
  let number = 0
  while (templatesInUse.has(number)) number++
  templatesInUse.add(number)
  return number
}

export interface ServerOptions {
  /** The major version, for a test of that version's behaviour. A standby has the version of its primary. */
  readonly major?: number
  /** Lines of postgresql.conf. */
  readonly settings?: readonly string[]
  /** Whether its clock can be set with `setClock`. */
  readonly clock?: boolean
  /** Starts the server as a standby of `primary`, with `name` as its `application_name`. */
  readonly standbyOf?: { readonly primary: PostgresServer; readonly name: string }
}

/** One Postgres server. */
export class PostgresServer {
  readonly port: number
  readonly folder: string
  readonly #major: number | undefined
  readonly #hasClock: boolean
  readonly #templateNumber = takeTemplateNumber()
  readonly #process: ServerProcess

  private constructor(port: number, hasClock: boolean, major: number | undefined) {
    const user = serverUser()
    const folder = createServerFolder('postgres', user)
    this.port = port
    this.folder = folder
    this.#major = major
    this.#hasClock = hasClock

    // On macOS, Postgres is reported not to start without a valid locale.
    const env = { LC_ALL: 'C', ...(hasClock && initServerClock(folder)) }
    this.#process = new ServerProcess({
      program: this.programPath('postgres'),
      args: ['-D', join(folder, 'data')],
      folder,
      env,
      user,
    })
  }

  static async start({ major, settings = [], clock = false, standbyOf }: ServerOptions = {}): Promise<PostgresServer> {
    const server = new PostgresServer(
      await freePort(),
      clock,
      standbyOf === undefined ? major : standbyOf.primary.#major,
    )
    const dataFolder = join(server.folder, 'data')
    const baseSettings = [
      `port = ${server.port}`,
      `listen_addresses = '${HOST}'`,
      `unix_socket_directories = '${server.folder}'`,
      'max_connections = 200',
      'shared_buffers = 32MB',
      'wal_level = replica',
      'max_wal_senders = 4',
      'hot_standby = on',
      'fsync = off',
    ]

    if (standbyOf === undefined) {
      await fillFromTemplate(dataFolder, {
        program: server.programPath('postgres'),
        key: [...INITDB_ARGS, server.#templateNumber],
        owner: serverUser(),
        create: () => server.#runTool('initdb', '-D', dataFolder, ...INITDB_ARGS),
      })
    } else {
      const conninfo = `host=${HOST} port=${standbyOf.primary.port} user=postgres application_name=${standbyOf.name}`
      await server.#runTool('pg_basebackup', '-D', dataFolder, '-d', conninfo, '-R', '--no-sync', '-c', 'fast')
      baseSettings.push(`primary_conninfo = '${conninfo}'`, "synchronous_standby_names = ''")
    }

    appendFileSync(join(dataFolder, 'postgresql.auto.conf'), `\n${[...baseSettings, ...settings].join('\n')}\n`)
    await server.start()
    return server
  }

  /** Resolves symlinks, because the server's user may be unable to enter the checkout that contains them. */
  programPath(name: ProgramName): string {
    if (this.#major === undefined) return realpathSync(programPath(name))
    return join(dirname(programPathForMajor('postgres', this.#major)), name)
  }

  async #runTool(name: ProgramName, ...args: string[]): Promise<void> {
    await run(this.programPath(name), args, { cwd: '/', ...serverUser() })
  }

  get url(): string {
    return `postgres://postgres@${HOST}:${this.port}/postgres`
  }

  /** Starts the server with the data on its disk. */
  async start(): Promise<void> {
    await this.#process.start(() => this.#isReady())
  }

  /** Reads the status from the pid file, as pg_ctl does, because a test may have made the server reject connections. */
  #isReady(): boolean {
    const file = join(this.folder, 'data', 'postmaster.pid')
    const lines = existsSync(file) ? readFileSync(file, 'utf8').split('\n') : []
    // The first line is the pid, and the eighth is the status.
    return Number(lines[0]) === this.#process.pid && lines[7]?.trim() === 'ready'
  }

  /** Sets the server's clock this many seconds ahead of the machine's, or behind it if negative. */
  setClock(seconds: number): void {
    if (!this.#hasClock) throw new Error('start it with { clock: true }')
    setServerClock(this.folder, seconds)
  }

  /** Runs one statement on a new connection. */
  async sql<Row = Record<string, unknown>>(text: string, values?: unknown[]): Promise<Row[]> {
    const client = new pg.Client({ connectionString: this.url })
    client.on('error', () => {})
    await client.connect()
    try {
      const { rows } = await client.query(text, values)
      return rows as Row[]
    } finally {
      await client.end()
    }
  }

  /** Whether the server has this major version or a later one. */
  async isAtLeast(major: number): Promise<boolean> {
    const [row] = await this.sql('show server_version_num')
    return Number(row?.server_version_num) >= major * 10_000
  }

  /** Kills the postmaster and its children, as a power failure does. */
  async kill(): Promise<void> {
    // A surviving child would keep the shared memory, so that no new server could start.
    await this.#process.killWithChildren()
    rmSync(join(this.folder, 'data', 'postmaster.pid'), { force: true })
  }

  /** Lets the test process exit while the server runs. */
  unref(): void {
    this.#process.unref()
  }

  /** Makes a standby the primary. */
  async promote(): Promise<void> {
    // A statement that waits for the promotion holds a snapshot. That can block the replay which it is waiting for.
    await this.sql('select pg_promote(wait => false)')
    await waitUntil('the promotion', async () => (await this.sql('select where pg_is_in_recovery()')).length === 0)
  }

  async restart(): Promise<void> {
    await this.#process.kill('SIGINT') // fast shutdown
    await this.start()
  }

  async stop(): Promise<void> {
    await this.#process.stop('SIGQUIT') // immediate shutdown
    templatesInUse.delete(this.#templateNumber)
  }
}

/** PgBouncer in transaction mode, in front of a server. */
export class PgBouncer {
  readonly port: number
  readonly folder: string
  readonly #process: ServerProcess

  private constructor(port: number) {
    const user = serverUser()
    const folder = createServerFolder('pgbouncer', user)
    this.port = port
    this.folder = folder
    this.#process = new ServerProcess({
      program: programPath('pgbouncer'),
      args: [join(folder, 'pgbouncer.ini')],
      folder,
      user,
    })
  }

  static async start(server: PostgresServer, poolSize = 5, settings: readonly string[] = []): Promise<PgBouncer> {
    const bouncer = new PgBouncer(await freePort())
    const configFile = join(bouncer.folder, 'pgbouncer.ini')
    const lines = [
      '[databases]',
      `postgres = host=${HOST} port=${server.port} user=postgres`,
      '[pgbouncer]',
      `listen_addr = ${HOST}`,
      `listen_port = ${bouncer.port}`,
      'auth_type = any',
      'pool_mode = transaction',
      `default_pool_size = ${poolSize}`,
      'max_client_conn = 500',
      'unix_socket_dir =',
      ...settings,
    ]
    writeFileSync(configFile, `${lines.join('\n')}\n`)

    await bouncer.#process.start(() => canConnect(bouncer.url))
    return bouncer
  }

  get url(): string {
    return `postgres://postgres@${HOST}:${this.port}/postgres`
  }

  async stop(): Promise<void> {
    await this.#process.stop()
  }
}

/**
 * Pgpool-II in front of a primary and its standby. It sends a SELECT that seems read-only to the standby, or answers it
 * from its query cache.
 */
export class PgpoolII {
  readonly port: number
  readonly folder: string
  readonly #process: ServerProcess

  private constructor(port: number) {
    const user = serverUser()
    const folder = createServerFolder('pgpool', user)
    this.port = port
    this.folder = folder
    this.#process = new ServerProcess({
      program: programPath('pgpool'),
      args: ['-n', '-f', join(folder, 'pgpool.conf')],
      folder,
      user,
    })
  }

  static async start(primary: PostgresServer, standby: PostgresServer): Promise<PgpoolII> {
    const pgpool = new PgpoolII(await freePort())
    const configFile = join(pgpool.folder, 'pgpool.conf')
    const settings = {
      backend_clustering_mode: 'streaming_replication',
      listen_addresses: HOST,
      port: pgpool.port,
      pcp_port: await freePort(),
      unix_socket_directories: pgpool.folder,
      socket_dir: pgpool.folder, // the name before Pgpool-II 4.4
      pcp_socket_dir: pgpool.folder,
      pid_file_name: join(pgpool.folder, 'pid'),
      work_dir: pgpool.folder,
      logdir: pgpool.folder,
      backend_hostname0: HOST,
      backend_port0: primary.port,
      backend_weight0: 0,
      backend_hostname1: HOST,
      backend_port1: standby.port,
      backend_weight1: 1,
      sr_check_user: 'postgres',
      sr_check_database: 'postgres',
      num_init_children: 8,
      memory_cache_enabled: 'on',
      memqcache_oiddir: pgpool.folder,
    }
    writeFileSync(
      configFile,
      Object.entries(settings)
        .map(([name, value]) => `${name} = '${value}'\n`)
        .join(''),
    )

    await pgpool.#process.start(() => canConnect(pgpool.url))
    return pgpool
  }

  get url(): string {
    return `postgres://postgres@${HOST}:${this.port}/postgres`
  }

  async stop(): Promise<void> {
    await this.#process.stop('SIGINT')
  }
}

async function canConnect(url: string): Promise<boolean> {
  const client = new pg.Client({ connectionString: url })
  client.on('error', () => {})
  return client.connect().then(
    () => client.end().then(() => true),
    () => false,
  )
}
