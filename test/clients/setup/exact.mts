// Compiled, not run. The results of the setups have the driver's own types, and common mistakes do not compile.
import { shutdownOnSignals } from 'holdfast'
import { onceInTransaction } from 'holdfast/idempotency'
import { mysqlHoldfast, postgresHoldfast, redisCache, redisHoldfast } from 'holdfast/setup'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import pg from 'pg'
import { createClient } from 'redis'

await using holdfast = postgresHoldfast(pg, { host: 'db', ssl: true }, { schema: 'holdfast', leases: { drainMs: 1 } })
const { leases, records, fence, close } = holdfast
const pool: pg.Pool = holdfast.pool
shutdownOnSignals({ leases, close })
leases.schedule('report', 60_000, ({ grant }) => fence.transaction(pool, grant, (tx) => tx.query('select 1')))
await leases.runNow('report')
await fence.prune(pool, { olderThanMs: 86_400_000 })
await onceInTransaction(await pool.connect(), records, { key: 'order', fingerprint: 'any' }, () => 1)

const cache = redisCache(() => createClient(), { ambientTransactions: false })
const onMysql = mysqlHoldfast(mysql, { uri: 'url' }, { cache })
export const mysqlPool: mysql.Pool = onMysql.pool
await onMysql.cache.waitForInvalidations()
redisHoldfast(() => new Redis(), { replicas: 1, allowEviction: true })

// @ts-expect-error: no cache was passed
holdfast.cache
// @ts-expect-error: the cache may be missing
postgresHoldfast(pg, 'url', { schema: 'public', cache: process.env.REDIS_URL ? cache : undefined }).cache.close()
// @ts-expect-error: the schema is required
postgresHoldfast(pg, 'url', {})
// @ts-expect-error: not an option of pg
postgresHoldfast(pg, { hots: 'db' }, { schema: 'public' })
// @ts-expect-error: another driver
postgresHoldfast(mysql, 'url', { schema: 'public' })
// @ts-expect-error: a fence in Redis needs the application's client
redisHoldfast(() => new Redis()).fence
// @ts-expect-error: a client instead of a function
redisHoldfast(new Redis())
