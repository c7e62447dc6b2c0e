// A process for the web UI to watch. It joins an election, prints when its term starts and ends, and shuts down
// gracefully on SIGTERM. Its arguments are the holder's name, the Redis port, the TTL and optionally `partitions`.
import { once } from 'node:events'
import { createLeases } from 'holdfast'
import { redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis'

const [holder = '', port, ttl] = process.argv.slice(2)
const ttlMs = Number(ttl)
const store = redisStore(new Redis(Number(port), '127.0.0.1'))
const leases = createLeases({ store, holder, ttlMs, renewEveryMs: ttlMs / 12, callTimeoutMs: ttlMs / 2 })

leases.elect('mailer', async ({ signal }) => {
  console.log(`leads ${Date.now()}`)
  await once(signal, 'abort')
  console.log(`ends ${Date.now()}`)
})
if (process.argv.includes('partitions')) leases.partition('orders', { count: 10, settleMs: 0 })

process.once('SIGTERM', () => leases.close().then(() => process.exit()))
