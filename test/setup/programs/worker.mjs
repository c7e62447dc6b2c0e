// A worker with the setup that its argument names. It uses every part of the setup after its job has been told to stop.
import { once as next } from 'node:events'
import { shutdownOnSignals } from 'holdfast'
import { once } from 'holdfast/idempotency'
import { mysqlHoldfast, postgresHoldfast, redisCache, redisHoldfast } from 'holdfast/setup'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import pg from 'pg'

const [kind, url, redisUrl, ending] = process.argv.slice(2)
const patient = { ttlMs: 3_600_000, callTimeoutMs: 120_000, drainMs: 120_000 }
const options = { leases: patient, cache: redisCache(() => new Redis(redisUrl)) }
const { leases, records, cache, pool, close } = {
  postgres: () => postgresHoldfast(pg, url, { schema: 'public', ...options }),
  mysql: () => mysqlHoldfast(mysql, url, options),
  redis: () => redisHoldfast(() => new Redis(url), options),
}[kind]()
if (ending === 'signal') shutdownOnSignals({ leases, close })

leases.elect('worker', async ({ signal }) => {
  const aborted = next(signal, 'abort')
  if (ending === 'signal') process.kill(process.pid, 'SIGTERM')
  else close()
  await aborted

  await pool?.query('select 1')
  await cache.namespace('users').invalidate(1)
  console.log(
    await once(
      records,
      { key: `worker:${ending}`, fingerprint: 'any', ttlMs: 3_600_000, callTimeoutMs: 120_000 },
      () => 'finished',
    ),
  )
})
