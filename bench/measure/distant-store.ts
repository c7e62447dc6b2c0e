// Measures the gap between one holder of a key and the next, in round trips. The clients reach a real server through a
// proxy that adds latency, and the gap is divided by the time of one read through that proxy.
import { createLeases, type Lease, type LeaseStore, type Leases } from 'holdfast'
import { etcdStore } from 'holdfast/etcd'
import { postgresStore } from 'holdfast/postgres'
import { redisStore } from 'holdfast/redis'
import { tcpProxy } from 'holdfast/testing/proxy'
import { Redis } from 'ioredis'
import pg from 'pg'
import { EtcdServer } from '../../test/servers/etcd.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import { realSleep } from '../../test/servers/waiting.js'
import type { SampledSubject } from '../harness/benchmark.js'
import { spread } from '../harness/statistics.js'

const ADDED_MS = 10
const SERVERS = { Redis: RedisServer, Postgres: PostgresServer, etcd: EtcdServer }
type Engine = keyof typeof SERVERS
const startedServers: Partial<Record<Engine, { port: number }>> = {}

function connect(engine: Engine, port: number): [store: LeaseStore, disconnect?: () => unknown] {
  if (engine === 'etcd') return [etcdStore({ endpoints: [`http://127.0.0.1:${port}`] })]
  if (engine === 'Redis') {
    const redis = new Redis(port, '127.0.0.1')
    return [redisStore(redis), () => redis.disconnect()]
  }
  const pool = new pg.Pool({ host: '127.0.0.1', port, user: 'postgres' }).on('error', () => {})
  return [postgresStore(pool), () => pool.end()]
}

/** `measure` receives a function that opens a client, and returns the gaps between consecutive holders in ms. */
export function gapSubject(
  engine: Engine,
  measure: (openClient: () => Leases, seconds: number) => Promise<number[]>,
): SampledSubject {
  return {
    name: engine,
    async run(seconds, defer) {
      startedServers[engine] ??= await SERVERS[engine].start()
      const proxy = await tcpProxy({ port: startedServers[engine].port })
      defer(() => proxy.close())
      proxy.slow(ADDED_MS / 2) // The delay applies in each direction.

      const closers: (() => Promise<void>)[] = []
      defer(() => Promise.all(closers.map((close) => close())))
      const openClient = () => {
        const [store, disconnect] = connect(engine, proxy.port)
        const leases = createLeases({ store })
        closers.push(() => leases.close().finally(disconnect))
        return leases
      }

      const gapsMs = await measure(openClient, seconds)
      return { 'gap, round trips': spread(gapsMs).median / (await measureRoundTrip(openClient())) }
    },
  }
}

/** Returns the median time of a read on an idle connection. */
async function measureRoundTrip(leases: Leases): Promise<number> {
  const timesMs: number[] = []
  for (let i = 0; i < 9; i++) {
    await realSleep(5)
    const startedAtMs = performance.now()
    await leases.inspect('unused')
    timesMs.push(performance.now() - startedAtMs)
  }
  return spread(timesMs).median
}

/** Returns work that runs until it is aborted, and records how long ago the previous holder's work ended. */
export function recordGaps(gapsMs: number[]): (lease: Lease) => Promise<void> {
  const endedAtMsByKey = new Map<string, number>()
  return async ({ key, signal }) => {
    const previousEndedAtMs = endedAtMsByKey.get(key)
    if (previousEndedAtMs !== undefined) gapsMs.push(performance.now() - previousEndedAtMs)
    await new Promise((resolve) => signal.addEventListener('abort', resolve))
    endedAtMsByKey.set(key, performance.now())
  }
}
