// One of the five processes that prometheus.test.ts scrapes. It is healthy until a line arrives on its standard input,
// and then causes the problems of its role.
import { once } from 'node:events'
import { metrics } from '@opentelemetry/api'
import { PrometheusExporter } from '@opentelemetry/exporter-prometheus'
import { MeterProvider } from '@opentelemetry/sdk-metrics'
import { createLeases, type Lease, systemClock } from 'holdfast'
import { createCache } from 'holdfast/cache'
import 'holdfast/otel'
import { PassThrough } from 'node:stream'
import { postgresJournal } from 'holdfast/postgres'
import { redisFence, redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import pg from 'pg'
import { realSleep } from '../../servers/waiting.js'

const [role, metricsPort, redisPort, postgresUrl] = process.argv.slice(2)
const exporter = new PrometheusExporter({ host: '127.0.0.1', port: Number(metricsPort) })
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [exporter] }))

const redis = new Redis(Number(redisPort), '127.0.0.1')
const leases = createLeases({ store: redisStore(redis), renewEveryMs: 1_000 })
const untilAborted = (lease: Lease) => once(lease.signal, 'abort')

async function repeatForever(pauseMs: number, call: () => Promise<unknown>): Promise<never> {
  for (;;) {
    await call().catch(() => {})
    await realSleep(pauseMs)
  }
}

// The busy process will block its event loop, so it has no part in the tasks that must stay healthy.
if (role !== 'busy') {
  leases.elect('healthy-leader', (lease) => {
    console.log('leading')
    return untilAborted(lease)
  })
  leases.schedule('healthy-job', 86_400_000, () => {})
  void repeatForever(300, () => leases.hold('healthy-lock:1', { waitMs: 60_000 }, () => realSleep(10)))
}

if (role === 'cache') {
  const pool = new pg.Pool({ connectionString: postgresUrl })
  const cache = createCache()
  const users = cache.namespace('users', { load: (id: number) => id })
  void repeatForever(300, () => users.get(1))

  const save = () => Promise.reject(new Error('no'))
  const views = cache.namespace<number, number>('views', {
    load: () => 0,
    writeBehind: postgresJournal(pool, { save }),
  })
  const changes = new PassThrough({ objectMode: true })
  await cache.follow(changes, { users: () => realSleep(3_600_000) })

  process.stdin.once('data', () => {
    // HoldfastCacheBehind: the handler of this change hangs, and the write cannot be saved.
    changes.write({ table: 'users', row: { id: 1 } })
    void views.set(1, 1)

    // Every load returns a new value, so verification finds each entry stale.
    const timestamps = createCache({ verifyRate: 1 }).namespace('clock', { load: () => Date.now() })
    void repeatForever(300, () => timestamps.get(1))
  })
}

if (role === 'hung') await leases.acquire('invoice:42')
console.log('ready')

process.stdin.on('end', () => process.exit())
await once(process.stdin, 'data')

// HoldfastKeyStuck: the hung process never releases this key.
if (role === 'caller') void repeatForever(100, () => leases.acquire('invoice:42', { waitMs: 200 }))

if (role === 'candidate') {
  // HoldfastRunFailed: the job fails after a second, and is not due again for a day.
  const firstRunMs = systemClock.wallMs() + 1_000
  const nextRun = (after: Date) => new Date(after.getTime() < firstRunMs ? firstRunMs : after.getTime() + 86_400_000)
  leases.schedule('billing', { nextRun }, () => Promise.reject(new Error('no')))
  leases.partition('orders', { count: 2 })
}

// HoldfastLeaderKeepsChanging: each term ends after about a second.
if (role === 'caller' || role === 'candidate') leases.elect('flapping', () => realSleep(1_050))

// Data for the dashboard: writes that a fence rejects, and leases that are lost at their maxHoldMs.
if (role === 'hung') {
  const fence = redisFence(redis)
  await fence.install()
  const staleGrant = await leases.hold('prices', ({ grant }) => grant)
  await leases.hold('prices', ({ grant }) => fence.del(grant, 'price'))
  void repeatForever(500, () => fence.del(staleGrant, 'price'))
  void repeatForever(500, () => leases.hold('import', { maxHoldMs: 500 }, untilAborted))
}

// HoldfastRunMissed and HoldfastRenewalsLate: the event loop is blocked for 1.6 s of a 2 s TTL.
if (role === 'busy') {
  leases.schedule('report', 400, () => {})
  const keys = ['late:1', 'late:2', 'late:3', 'late:4']
  void repeatForever(1_000, () =>
    leases.hold(keys, { ttlMs: 2_000 }, () => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_600) // blocks the event loop
      return realSleep(300)
    }),
  )
}
