import { postgresHoldfast, redisCache } from 'holdfast/setup'
import { Redis } from 'ioredis'
import pg from 'pg'

const redisUrl = process.env.REDIS_URL
if (!redisUrl) throw new Error('REDIS_URL is not set')

export const { leases, records, fence, cache, pool, close } = postgresHoldfast(pg, process.env.DATABASE_URL, {
  schema: 'holdfast', // do not change it once you have deployed
  cache: redisCache(() => new Redis(redisUrl)),
})

/** Runs `work` in a transaction, unless a later holder of the lock has written. */
export const fenced = (grant, work) => fence.transaction(pool, grant, work)
