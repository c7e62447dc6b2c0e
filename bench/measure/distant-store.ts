// Subjects that measure in round trips: clients on a real server, reached through a proxy that adds delay.
import { createLeases, type Lease, type LeaseClient, type LeaseStore } from 'holdfast'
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
const started: Partial<Record<Engine, { port: number }>> = {}

function connect(engine: Engine, port: number): [store: LeaseStore, disconnect?: () => unknown] {
  if (engine === 'etcd') return [etcdStore({ endpoints: [`http://127.0.0.1:${port}`] })]
  if (engine === 'Redis') {
    const redis = new Redis(port, '127.0.0.1')
    return [redisStore(redis), () => redis.disconnect()]
  }
  const pool = new pg.Pool({ host: '127.0.0.1', port, user: 'postgres' }).on('error', () => {})
  return [postgresStore(pool), () => pool.end()]
}

/** `measure` gets a function that opens clients. It returns the gaps between two holders. */
export function gapSubject(
  engine: Engine,
  measure: (open: () => LeaseClient, seconds: number) => Promise<number[]>,
): SampledSubject {
  return {
    name: engine,
    async run(seconds, defer) {
      started[engine] ??= await SERVERS[engine].start()
      const proxy = await tcpProxy({ port: started[engine].port })
      defer(() => proxy.close())
      proxy.slow(ADDED_MS / 2)
      const closers: (() => Promise<void>)[] = []
      defer(() => Promise.all(closers.map((close) => close())))
      const open = () => {
        const [store, disconnect] = connect(engine, proxy.port)
        const leases = createLeases({ store })
        closers.push(() => leases.close().finally(disconnect))
        return leases
      }
      const gapsMs = await measure(open, seconds)
      return { 'gap, round trips': spread(gapsMs).median / (await measureRoundTrip(open())) }
    },
  }
}

/** The time of one read on an idle connection. */
async function measureRoundTrip(leases: LeaseClient): Promise<number> {
  const timesMs: number[] = []
  for (let i = 0; i < 9; i++) {
    await realSleep(5)
    const startMs = performance.now()
    await leases.inspect('unused')
    timesMs.push(performance.now() - startMs)
  }
  return spread(timesMs).median
}

/** Work that lasts until it is stopped, and records for how long its key had no holder before. */
export function recordGaps(gapsMs: number[]): (lease: Lease) => Promise<void> {
  const endedMs = new Map<string, number>()
  return async ({ key, signal }) => {
    const sinceMs = endedMs.get(key)
    if (sinceMs !== undefined) gapsMs.push(performance.now() - sinceMs)
    await new Promise((resolve) => signal.addEventListener('abort', resolve))
    endedMs.set(key, performance.now())
  }
}
