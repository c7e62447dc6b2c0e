// Connects each database client as an application does. A connector takes the name of the package and a URL, and
// returns the Holdfast features that its database supports, for main-jobs.mjs.
import assert from 'node:assert/strict'

const isCluster = (url) => url.startsWith('redis+cluster:')
const parseAddress = (url) => ({ host: new URL(url).hostname, port: Number(new URL(url).port) })

async function redisFeatures(client) {
  const { redisCacheStore, redisFence, redisRecords, redisStore } = await import('holdfast/redis')
  const fence = redisFence(client, { birthMark: false })
  return {
    newStore: () => redisStore(client),
    fencedWrites: [(grant) => fence.set(grant, '{prices}:tea', '2')],
    records: redisRecords(client),
    cacheStore: redisCacheStore(client),
    close: () => client.disconnect(),
  }
}

async function connectIoredis(packageName, url) {
  const { default: Redis } = await import(packageName)
  return redisFeatures(isCluster(url) ? new Redis.Cluster([parseAddress(url)]) : new Redis(url))
}

async function connectNodeRedis(packageName, url) {
  const { createClient, createCluster } = await import(packageName)
  const client = isCluster(url) ? createCluster({ rootNodes: [{ socket: parseAddress(url) }] }) : createClient({ url })
  await client.connect()
  return redisFeatures(client)
}

async function runAndRollBack(connection, work) {
  await connection.query('begin')
  try {
    await work(connection)
  } finally {
    await connection.query('rollback')
    connection.release()
  }
}

const sqlFeatures = (pool, { store, fence, records, runTransaction }) => ({
  newStore: () => store(pool),
  fencedWrites: [(grant) => fence.transaction(pool, grant), (grant) => runTransaction((tx) => fence.admit(tx, grant))],
  records: records(pool),
  close: () => pool.end(),
})

async function postgresFeatures(pool, runTransaction) {
  const { postgresFence, postgresRecords, postgresStore } = await import('holdfast/postgres')
  return sqlFeatures(pool, { store: postgresStore, fence: postgresFence(), records: postgresRecords, runTransaction })
}

async function connectPg(packageName, connectionString) {
  const pool = new (await import(packageName)).default.Pool({ connectionString })
  return postgresFeatures(pool, async (work) => runAndRollBack(await pool.connect(), work))
}

/** The store and the records refuse version 3, so they get a pg pool. */
async function connectPostgresJs(packageName, url) {
  const sql = (await import(packageName)).default(url)
  const pgFeatures = await connectPg('pg', url)
  const { postgresFence } = await import('holdfast/postgres')
  const fence = postgresFence()
  return {
    ...pgFeatures,
    fencedWrites: [(grant) => fence.transaction(sql, grant), (grant) => sql.begin((tx) => fence.admit(tx, grant))],
    close: () => Promise.all([sql.end(), pgFeatures.close()]),
  }
}

async function connectMysql2(packageName, uri) {
  const { mysqlFence, mysqlRecords, mysqlStore } = await import('holdfast/mysql')
  const pool = (await import(`${packageName}/promise`)).createPool({ uri })
  const runTransaction = async (work) => runAndRollBack(await pool.getConnection(), work)
  return sqlFeatures(pool, { store: mysqlStore, fence: mysqlFence(), records: mysqlRecords, runTransaction })
}

async function mongodbFeatures(db, client) {
  const { mongodbFence, mongodbRecords, mongodbStore } = await import('holdfast/mongodb')
  const fence = mongodbFence(db)
  return {
    newStore: () => mongodbStore(db),
    fencedWrites: [
      async (grant) => assert.equal(await fence.transaction(grant, () => 'written'), 'written'),
      (grant) => client.withSession((session) => session.withTransaction(() => fence.admit(session, grant))),
    ],
    records: mongodbRecords(db),
    close: () => client.close(),
  }
}

async function connectMongodb(packageName, url) {
  const client = new (await import(packageName)).MongoClient(url)
  return mongodbFeatures(client.db(), client)
}

async function connectMongoose(packageName, url) {
  const connection = await (await import(packageName)).default.createConnection(url).asPromise()
  return mongodbFeatures(connection, connection.getClient())
}

async function connectNats(packageName, servers) {
  const { natsStore } = await import('holdfast/nats')
  const connection = await (await import('@nats-io/transport-node')).connect({ servers })
  const bucket = await new (await import(packageName)).Kvm(connection).create('holdfast')
  return { newStore: () => natsStore(bucket), close: () => connection.close() }
}

async function connectKubernetes(packageName, url) {
  const { kubernetesStore } = await import('holdfast/kubernetes')
  const { CoordinationV1Api, KubeConfig, Watch } = await import(packageName)
  const { pathname: namespace, searchParams } = new URL(url)
  const config = new KubeConfig()
  config.loadFromFile(searchParams.get('kubeconfig'))
  const api = config.makeApiClient(CoordinationV1Api)
  return { newStore: () => kubernetesStore(api, { namespace, watch: new Watch(config) }) }
}

async function connectSqlite(packageName, url) {
  const { sqliteFence, sqliteRecords, sqliteStore } = await import('holdfast/sqlite')
  const module = await import(packageName)
  const Database = module.DatabaseSync ?? module.default
  const db = new Database(':memory:')
  return {
    newStore: () => sqliteStore({ path: new URL(url).pathname, Database }),
    fencedWrites: [(grant) => sqliteFence().transaction(db, grant)],
    records: sqliteRecords({ path: 'records.db', Database }),
    close: () => db.close(),
  }
}

export const CONNECTORS = {
  ioredis: connectIoredis,
  iovalkey: connectIoredis,
  redis: connectNodeRedis,
  pg: connectPg,
  postgres: connectPostgresJs,
  mysql2: connectMysql2,
  mongodb: connectMongodb,
  mongoose: connectMongoose,
  '@nats-io/kv': connectNats,
  '@kubernetes/client-node': connectKubernetes,
  '@photostructure/sqlite': connectSqlite,
  'better-sqlite3': connectSqlite,
  libsql: connectSqlite,
}
