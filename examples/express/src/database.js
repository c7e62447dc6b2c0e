import { postgresHoldfast, redisCache } from 'holdfast/setup'
import { Redis } from 'ioredis'
import pg from 'pg'

export const { leases, records, fence, cache, pool, close } = postgresHoldfast(pg, process.env.DATABASE_URL, {
  schema: 'holdfast', // do not change it once you have deployed
  cache: redisCache(() => new Redis(process.env.REDIS_URL ?? 'redis://localhost')),
})

/** Runs `work` in a transaction, unless a later holder of the lock has written. */
export const fenced = (grant, work) => fence.transaction(pool, grant, work)
