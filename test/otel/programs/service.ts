// One of the five processes that Prometheus reads. It is healthy until a line arrives on its standard input.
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

const [role, port, redisPort, postgresUrl] = process.argv.slice(2)
const exporter = new PrometheusExporter({ host: '127.0.0.1', port: Number(port) })
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [exporter] }))

const redis = new Redis(Number(redisPort), '127.0.0.1')
const leases = createLeases({ store: redisStore(redis), renewEveryMs: 1_000 })
const forever = (lease: Lease) => once(lease.signal, 'abort')
async function repeat(pauseMs: number, call: () => Promise<unknown>): Promise<never> {
  for (;;) {
    await call().catch(() => {})
    await realSleep(pauseMs)
  }
}

if (role !== 'busy') {
  leases.elect('healthy-leader', (lease) => {
    console.log('leading')
    return forever(lease)
  })
  leases.schedule('healthy-job', 86_400_000, () => {})
  void repeat(300, () => leases.hold('healthy-lock:1', { waitMs: 60_000 }, () => realSleep(10)))
}
if (role === 'cache') {
  const pool = new pg.Pool({ connectionString: postgresUrl })
  const cache = createCache()
  const users = cache.namespace('users', { load: (id: number) => id })
  void repeat(300, () => users.get(1))
  const save = () => Promise.reject(new Error('no'))
  const views = cache.namespace<number, number>('views', {
    load: () => 0,
    writeBehind: postgresJournal(pool, { save }),
  })
  const changes = new PassThrough({ objectMode: true })
  await cache.follow(changes, { users: () => realSleep(3_600_000) })
  process.stdin.once('data', () => {
    changes.write({ table: 'users', row: { id: 1 } })
    void views.set(1, 1)
    const clock = createCache({ verifyRate: 1 }).namespace('clock', { load: () => Date.now() })
    void repeat(300, () => clock.get(1))
  })
}
if (role === 'hung') await leases.acquire('invoice:42')
console.log('ready')

process.stdin.on('end', () => process.exit())
await once(process.stdin, 'data')

if (role === 'caller') void repeat(100, () => leases.acquire('invoice:42', { waitMs: 200 }))
if (role === 'candidate') {
  const firstMs = systemClock.wallMs() + 1_000
  const nextRun = (after: Date) => new Date(after.getTime() < firstMs ? firstMs : after.getTime() + 86_400_000)
  leases.schedule('billing', { nextRun }, () => Promise.reject(new Error('no')))
  leases.partition('orders', { count: 2 })
}
if (role === 'caller' || role === 'candidate') leases.elect('flapping', () => realSleep(1_050))
if (role === 'hung') {
  const fence = redisFence(redis)
  await fence.install()
  const earlier = await leases.hold('prices', ({ grant }) => grant)
  await leases.hold('prices', ({ grant }) => fence.del(grant, 'price'))
  void repeat(500, () => fence.del(earlier, 'price'))
  void repeat(500, () => leases.hold('import', { maxHoldMs: 500 }, forever))
}
if (role === 'busy') {
  leases.schedule('report', 400, () => {})
  const keys = ['late:1', 'late:2', 'late:3', 'late:4']
  void repeat(1_000, () =>
    leases.hold(keys, { ttlMs: 2_000 }, () => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_600) // blocks the event loop
      return realSleep(300)
    }),
  )
}
