// Compiled, not run. It imports no other entry, so its declarations can name only the types of `holdfast/setup`.
import { mysqlHoldfast, postgresHoldfast, redisCache, redisHoldfast } from 'holdfast/setup'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import pg from 'pg'

const connect = () => new Redis()

export const { leases, records, fence, cache, pool, close } = postgresHoldfast(pg, process.env.DATABASE_URL, {
  schema: 'public',
  cache: redisCache(connect),
})
export const { records: mysqlRecords, fence: mysqlFence, pool: mysqlPool } = mysqlHoldfast(mysql, process.env.MYSQL_URL)
export const { records: redisRecords } = redisHoldfast(connect)

export const onPostgres = postgresHoldfast(pg, process.env.DATABASE_URL, { schema: 'public', cache })
export const onMysql = mysqlHoldfast(mysql, process.env.MYSQL_URL, { cache })
export const onRedis = redisHoldfast(connect, { cache })
export const cacheAlone = redisCache(connect)
