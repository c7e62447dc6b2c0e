// Opens a store and its features with one build of Holdfast. Each instance has its own clients, so two instances share
// only the servers.
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { Redis } from 'ioredis'
import pg from 'pg'
import type { FenceEvent } from '../../../src/fence/wait-monitor.js'
import type { Records } from '../../../src/idempotency/index.js'
import type { Grant } from '../../../src/index.js'
import type { StoreKind } from '../feature.js'
import { type Servers, serverUrl } from '../servers.js'
import { STORE_MODULE_PATH } from './builds.js'

type Api = typeof import('../../../src/index.js') &
  typeof import('../../../src/cache/index.js') &
  typeof import('../../../src/http/index.js') &
  typeof import('../../../src/idempotency/index.js') &
  typeof import('../../../src/stores/etcd/index.js') &
  typeof import('../../../src/stores/mongodb/index.js') &
  typeof import('../../../src/stores/mysql/index.js') &
  typeof import('../../../src/stores/postgres/index.js') &
  typeof import('../../../src/stores/redis/index.js') &
  typeof import('../../../src/stores/sqlite/index.js')
const ENTRY_POINTS = [
  '',
  '/cache',
  '/http',
  '/idempotency',
  '/etcd',
  '/mongodb',
  '/mysql',
  '/postgres',
  '/redis',
  '/sqlite',
]

export type StoreName = StoreKind | 'sqlite'
export type AppInstance = Awaited<ReturnType<typeof openInstance>>

/** Writes through a fence. On a database server, the transaction stays open while `work` runs. */
type FencedWrite = (grant: Grant, work?: () => unknown) => Promise<unknown>

/** `root` is the folder of the build, and `folder` holds the SQLite files. */
export async function openInstance(root: string, holder: string, kind: StoreName, servers: Servers, folder: string) {
  const require = createRequire(join(root, 'package.json'))
  const api: Api = Object.assign({}, ...ENTRY_POINTS.map((entry) => require(`holdfast${entry}`)))

  const pool = new pg.Pool({ connectionString: servers.postgres.url }).on('error', () => {})
  const redis = new Redis(serverUrl('redis', servers.redis.port))
  const sqliteDb = new DatabaseSync(join(folder, 'shop.db'))
  const sqliteOptions = { path: join(folder, 'leases.db'), Database: DatabaseSync }

  const storeUrls = kind === 'sqlite' ? [] : servers.members.map(({ port }) => serverUrl(kind, port))
  const { store, mysql, mongodb, closeClients } =
    kind === 'sqlite'
      ? { store: api.sqliteStore(sqliteOptions) }
      : await require(`./${STORE_MODULE_PATH}`).openStore(
          { store: kind, storeUrls, mount: servers.members[0]?.mount },
          redis,
        )
  const leases = api.createLeases({ store, holder, ttlMs: 120_000, callTimeoutMs: 30_000 })
  const cache = api.createCache({ store: api.redisCacheStore(redis), storeTimeoutMs: 30_000 })

  const recordsByStore: Partial<Record<StoreName, () => Records>> = {
    postgres: () => api.postgresRecords(pool),
    redis: () => api.redisRecords(redis),
    mysql: () => api.mysqlRecords(mysql),
    mongodb: () => api.mongodbRecords(mongodb),
    sqlite: () => api.sqliteRecords(sqliteOptions),
  }
  const records = recordsByStore[kind]?.()

  const fenceEvents: FenceEvent[] = []
  const fenceOptions = { onEvent: (event: FenceEvent) => void fenceEvents.push(event) }
  const fencedWriteByStore: Partial<Record<StoreName, FencedWrite>> = {
    postgres: (grant, work) => api.postgresFence(fenceOptions).transaction(pool, grant, () => work?.()),
    mysql: (grant, work) => api.mysqlFence(fenceOptions).transaction(mysql, grant, () => work?.()),
    mongodb: (grant, work) => api.mongodbFence(mongodb, fenceOptions).transaction(grant, () => work?.()),
    redis: (grant) => api.redisFence(redis, { birthMark: false }).set(grant, 'ledger', ''),
    etcd: (grant) => api.etcdFence({ endpoints: storeUrls }).put(grant, 'ledger', ''),
    sqlite: async (grant) => api.sqliteFence().transaction(sqliteDb, grant, () => {}),
  }

  const isMysql = kind === 'mysql'
  /** The application's MySQL pool if MySQL is the store, and otherwise its Postgres pool. */
  const sql = isMysql ? mysql : pool
  /** Like `fenced`, but the application opens the transaction itself, and calls `admit` in it. */
  const admitted: FencedWrite = async (grant, work) => {
    const fence = isMysql ? api.mysqlFence(fenceOptions) : api.postgresFence(fenceOptions)
    await fence.install(sql)

    const tx = await (isMysql ? sql.getConnection() : sql.connect())
    try {
      await tx.query('begin')
      await fence.admit(tx, grant)
      await work?.()
      await tx.query('commit')
    } finally {
      await tx.query('rollback').finally(() => tx.release())
    }
  }

  return {
    api,
    holder,
    store,
    leases,
    cache,
    sql,
    // Each case lists only the stores that have the features that it uses, so these casts are safe.
    records: records as Records,
    fenced: fencedWriteByStore[kind] as FencedWrite,
    admitted,
    fenceEvents,
    changes: () => (isMysql ? api.mysqlChanges(sql) : api.postgresChanges(sql)),
    async close(): Promise<void> {
      // A failed case can leave leases behind. The clients must close even then.
      await Promise.allSettled([leases.close(), cache.close(), records?.close()])
      await Promise.all([closeClients?.(), pool.end(), redis.disconnect(), sqliteDb.close()])
    },
  }
}
