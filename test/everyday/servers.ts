// Starts the servers of one test: the application's Postgres and Redis, and the servers of its lease store.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ServerProxy } from '../servers/address.js'
import { EtcdCluster, EtcdServer } from '../servers/etcd.js'
import { createServerFolder, removeFolder } from '../servers/folders.js'
import { KubernetesServer } from '../servers/kubernetes.js'
import { MongodbServer } from '../servers/mongodb.js'
import { MysqlServer } from '../servers/mysql.js'
import { NatsServer } from '../servers/nats.js'
import { PgBouncer, PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { PROCESS_KILL_EVENTS, type Scenario, STALE_CONNECTION_EVENTS, type StoreKind } from './feature.js'

export interface Server {
  readonly port: number
  /** The folder of a Kubernetes service account, as it is mounted into a pod. */
  readonly mount?: string
  stop(): Promise<void>
}

export interface Servers {
  readonly postgres: PostgresServer
  readonly redis: RedisServer
  /** The servers of the lease store. For Postgres and Redis, that is the application's own server. */
  readonly members: readonly Server[]
  /** In some events, the processes reach the first member through this address. */
  readonly address: ServerProxy | undefined
  /** If this exists, the processes reach Postgres through it, except to listen. */
  readonly pooler: PgBouncer | undefined
}

const URL_BUILDERS: Record<StoreKind, (port: number, user?: string) => string> = {
  postgres: (port, user = 'postgres') => `postgres://${user}@127.0.0.1:${port}/postgres`,
  redis: (port, user) => `redis://${user === undefined ? '' : `${user}@`}127.0.0.1:${port}`,
  quorum: (port, user) => URL_BUILDERS.redis(port, user),
  mysql: (port, user = 'root') => `mysql://${user}@127.0.0.1:${port}/app`,
  mongodb: (port, user) =>
    `mongodb://${user === undefined ? '' : `${user}@`}127.0.0.1:${port}/app?directConnection=true`,
  etcd: (port) => `http://127.0.0.1:${port}`,
  kubernetes: (port) => `https://127.0.0.1:${port}`,
  nats: (port) => `nats://127.0.0.1:${port}`,
}

/** `user` can be `name:password`. */
export const serverUrl = (kind: StoreKind, port: number, user?: string): string => URL_BUILDERS[kind](port, user)

export async function startServers(scenario: Scenario): Promise<Servers> {
  const [postgres, redis, dedicatedServers] = await Promise.all([
    PostgresServer.start(),
    RedisServer.start(),
    startDedicatedStoreServers(scenario),
  ])

  const members = dedicatedServers ?? [scenario.store === 'postgres' ? postgres : redis]
  const address = STALE_CONNECTION_EVENTS.includes(scenario.event)
    ? await ServerProxy.start(members[0] as Server)
    : undefined
  const pooler = scenario.isPooled ? await PgBouncer.start(postgres, 20, ['server_login_retry = 1']) : undefined
  return { postgres, redis, members, address, pooler }
}

/** Returns undefined for Postgres and Redis, whose leases are on the application's own servers. */
async function startDedicatedStoreServers({ store, event }: Scenario): Promise<readonly Server[] | undefined> {
  const needsCluster = event === 'silent-member'
  if (store === 'quorum') return Promise.all([RedisServer.start(), RedisServer.start(), RedisServer.start()])
  if (store === 'etcd') return needsCluster ? (await EtcdCluster.start()).nodes : [await EtcdServer.start()]
  if (store === 'nats') return needsCluster ? NatsServer.startCluster() : [await NatsServer.start()]
  if (store === 'kubernetes') return [await startKubernetes()]

  if (store === 'mongodb') {
    // The tests start each election themselves, so that a stalled machine starts none.
    const members = needsCluster || event.includes('failover') ? [{}, {}, {}] : [{}]
    // By default, a killed process's transaction blocks its fence for longer than the next holder's `maxHoldMs`.
    const args = PROCESS_KILL_EVENTS.includes(event) ? ['--setParameter', 'transactionLifetimeLimitSeconds=20'] : []
    return MongodbServer.startReplicaSet(members, { args, electionTimeoutMs: 120_000 })
  }

  return store === 'mysql' ? [await startMysql()] : undefined
}

/** Starts a server with the database `app`, and a user of that name who has privileges only there. */
export async function startMysql(): Promise<MysqlServer> {
  const server = await MysqlServer.start()
  const pool = server.pool({ multipleStatements: true })
  await pool.query('create database app; create user app; grant all on app.* to app').finally(() => pool.end())
  return server
}

async function startKubernetes(): Promise<Server> {
  const server = await KubernetesServer.start()
  const { name, token } = await server.namespace()

  const mount = createServerFolder('mount')
  for (const [file, text] of Object.entries({ token, namespace: name, 'ca.crt': server.ca })) {
    writeFileSync(join(mount, file), text)
  }
  return { port: server.port, mount, stop: () => server.stop().finally(() => removeFolder(mount)) }
}
