// Opens the application's lease store and its pool as the docs advise, with a setup call or with the constructors.
import { createLeases } from 'holdfast'
import pg from 'pg'

const ignore = () => {}

/**
 * The application sets a timeout on its own queries, which the docs do not advise. It must then close a connection
 * whose query has timed out. `pool.query` and `fence.transaction` do that themselves.
 */
export const PG_OPTIONS = { query_timeout: 5_000 }

const OPENERS = {
  async postgres([url]) {
    const pool = new pg.Pool({ connectionString: url, max: 3 }).on('error', ignore)
    return { store: (await import('holdfast/postgres')).postgresStore(pool), closeClients: () => pool.end() }
  },
  async redis(_, { storeRedis }) {
    return { store: (await import('holdfast/redis')).redisStore(storeRedis), closeClients: ignore }
  },
  async quorum(urls) {
    const { Redis } = await import('ioredis')
    const { redisConnection, redisStore } = await import('holdfast/redis')
    const connections = urls.map((url) => redisConnection(() => new Redis(url)))
    const store = (await import('holdfast/quorum')).quorumStore(connections.map((connection) => redisStore(connection)))
    return { store, closeClients: () => connections.map((connection) => connection.close()) }
  },
  async mysql([url]) {
    const { createPool } = await import('mysql2/promise')
    const storePool = createPool(url)
    const mysql = createPool(url)
    const closeClients = () => Promise.allSettled([storePool.end(), mysql.end()])
    return { store: (await import('holdfast/mysql')).mysqlStore(storePool), mysql, closeClients }
  },
  async mongodb(urls) {
    // The driver learns the members' own addresses from any of them, and then bypasses the proxies.
    const url =
      urls.length > 1 ? `mongodb://${urls.map((memberUrl) => new URL(memberUrl).host)}/app?replicaSet=rs` : urls[0]
    const client = new (await import('mongodb')).MongoClient(url, {
      connectTimeoutMS: 5_000,
      heartbeatFrequencyMS: 2_000,
    })
    const mongodb = client.db()
    return {
      store: (await import('holdfast/mongodb')).mongodbStore(mongodb),
      mongodb,
      closeClients: () => client.close(),
    }
  },
  async etcd(endpoints) {
    return { store: (await import('holdfast/etcd')).etcdStore({ endpoints }), closeClients: ignore }
  },
  async kubernetes([url], { mount }) {
    const { inClusterLeases } = await import('holdfast/kubernetes/in-cluster')
    const api = inClusterLeases({ folder: mount, host: '127.0.0.1', port: Number(new URL(url).port) })
    const store = (await import('holdfast/kubernetes')).kubernetesStore(api, { namespace: api.namespace })
    return { store, closeClients: () => api.close() }
  },
  async nats(servers) {
    const { connect } = await import('@nats-io/transport-node')
    const recommendedOptions = {
      maxReconnectAttempts: -1,
      ignoreAuthErrorAbort: true,
      timeout: 5_000,
      pingInterval: 3_000,
    }
    const connection = await connect({ servers, ...recommendedOptions, ignoreClusterUpdates: true, noRandomize: true })
    const bucket = await new (await import('@nats-io/kv')).Kvm(connection).create('leases')
    return { store: (await import('holdfast/nats')).natsStore(bucket), closeClients: () => connection.close() }
  },
}

/** Returns the store, the application's own MySQL or MongoDB client, and a function that closes their clients. */
export const openStore = ({ store, storeUrls, mount }, storeRedis) => OPENERS[store](storeUrls, { storeRedis, mount })

const poolOptionsOf = ({ postgresUrl }) => ({ connectionString: postgresUrl, max: 5, ...PG_OPTIONS })
const openPool = (settings) => new pg.Pool(poolOptionsOf(settings)).on('error', ignore)

/** Returns `leases`, the application's Postgres `pool`, any MySQL or MongoDB client, and a function that closes them. */
export async function openWithConstructors(settings, clientOptions, storeRedis) {
  const { store, closeClients, ...clients } = await openStore(settings, storeRedis)
  const pool = openPool(settings)
  const leases = createLeases({ store, ...clientOptions })
  return { leases, pool, ...clients, closeClients: () => Promise.all([closeClients(), pool.end()]) }
}

/** Also returns the setup's `records` and `fence`. */
export async function openWithSetupCall(settings, leases) {
  const { mysqlHoldfast, postgresHoldfast, redisHoldfast } = await import('holdfast/setup')
  const [url] = settings.storeUrls
  if (settings.store === 'postgres') {
    const options = { schema: 'public', leases, listen: settings.directUrl }
    const { close, ...parts } = postgresHoldfast(pg, poolOptionsOf(settings), options)
    return { ...parts, closeClients: close }
  }

  const { Redis } = await import('ioredis')
  const holdfast =
    settings.store === 'mysql'
      ? mysqlHoldfast((await import('mysql2/promise')).default, url, { leases })
      : redisHoldfast(() => new Redis(url), { leases })
  const { close, pool: mysql, ...parts } = holdfast
  const pool = openPool(settings)
  return { ...parts, mysql, pool, closeClients: () => Promise.all([close(), pool.end()]) }
}
