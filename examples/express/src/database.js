import { createLeases } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresFence, postgresRecords, postgresStore } from 'holdfast/postgres'
import { redisCacheStore, redisConnection } from 'holdfast/redis'
import { Redis } from 'ioredis'
import pg from 'pg'

// For Holdfast alone, which replaces the client after a failover or a silence.
const storeRedis = redisConnection(() => new Redis(process.env.REDIS_URL ?? 'redis://localhost'))

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
pool.on('error', (error) => console.error(error.message))

// With its own pool, Holdfast can renew leases while transactions use all of the application's connections.
export const storePool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  max: 3,
  connectionTimeoutMillis: 5_000,
})

export const leases = createLeases({ store: postgresStore(storePool, { schema: 'holdfast' }) })
export const records = postgresRecords(storePool, { schema: 'holdfast' })
export const cache = createCache({ store: redisCacheStore(storeRedis) })
const fence = postgresFence({ schema: 'holdfast' })

/** Runs `work` in a transaction, unless a later holder of the lock has written. */
export const fenced = (grant, work) => fence.transaction(pool, grant, work)

export async function prepareDatabase() {
  await records.install()
  await fence.install(storePool)
}

export async function closeHoldfast() {
  await leases.close().catch(logFailure) // waits for the job's current step
  await Promise.all([cache.close().catch(logFailure), records.close()])
  storeRedis.close()
  await storePool.end()
}

function logFailure(error) {
  console.error(error)
  process.exitCode = 1
}
