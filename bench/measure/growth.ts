// Supports the scaling benchmarks (`held` and `waiters`), which show how load grows with the number of keys. Each
// sample gets a new database server, and measures the requests and CPU time that the clients cause.
import { setTimeout } from 'node:timers/promises'
import type { LeaseStore } from 'holdfast'
import { etcdStore } from 'holdfast/etcd'
import { mongodbStore } from 'holdfast/mongodb'
import { mysqlStore } from 'holdfast/mysql'
import { natsStore } from 'holdfast/nats'
import { postgresStore } from 'holdfast/postgres'
import { redisStore } from 'holdfast/redis'
import type { RowDataPacket } from 'mysql2/promise'
import { EtcdServer } from '../../test/servers/etcd.js'
import { MongodbServer } from '../../test/servers/mongodb.js'
import { NatsServer } from '../../test/servers/nats.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import type { Defer, Sample, SampledSubject } from '../harness/benchmark.js'
import { ownCpuMs, serverCpuMs } from './cpu.js'
import { mongodbDb } from './mongodb.js'
import { mysqlPool, startMysql } from './mysql.js'
import { natsBucket } from './nats.js'
import { DURABLE_SETTINGS, postgresPool } from './postgres.js'
import { countCommands, redisAt } from './redis.js'

/** A running database server, with a counter of the requests that it receives. */
export interface Backend {
  /** Opens a store with separate connections. */
  open(): Promise<LeaseStore>
  /** How many requests all stores have sent so far. */
  requests(): Promise<number> | number
}

async function stopOnCleanup<Server extends { stop(): Promise<void> }>(starting: Promise<Server>, defer: Defer) {
  const server = await starting
  defer(() => server.stop())
  return server
}

const BACKENDS = {
  async Redis(defer) {
    const { port } = await stopOnCleanup(RedisServer.start(), defer)
    return { open: async () => redisStore(redisAt(port, defer)), requests: countCommands(defer) }
  },
  async Postgres(defer) {
    const server = await stopOnCleanup(PostgresServer.start({ settings: DURABLE_SETTINGS }), defer)
    let requests = 0
    const open = async () => {
      const pool = await postgresPool(defer, server)
      // The server ends each response with this message.
      return postgresStore(pool.on('connect', ({ connection }) => connection.on('readyForQuery', () => requests++)))
    }
    return { open, requests: () => requests }
  },
  async MariaDB(defer) {
    const server = await stopOnCleanup(startMysql(), defer)
    const observer = await mysqlPool(defer, server)
    let readings = 0
    const requests = async () => {
      const [rows] = await observer.query<RowDataPacket[]>("SHOW GLOBAL STATUS LIKE 'Questions'")
      // The server also counts the observer's own queries, so subtract them.
      return Number(rows[0]?.Value) - ++readings
    }
    return { open: async () => mysqlStore(await mysqlPool(defer, server)), requests }
  },
  async MongoDB(defer) {
    const server = await stopOnCleanup(MongodbServer.start(), defer)
    const observer = (await mongodbDb(defer, server)).admin()
    let readings = 0
    // The server also counts the observer's own requests, so subtract them.
    const requests = async () => Number((await observer.serverStatus()).network.numRequests) - ++readings
    return { open: async () => mongodbStore(await mongodbDb(defer, server)), requests }
  },
  async etcd(defer) {
    const { url } = await stopOnCleanup(EtcdServer.start([]), defer)
    let requests = 0
    const countingFetch: typeof fetch = (input, init) => {
      requests++
      return fetch(input, init)
    }
    return { open: async () => etcdStore({ endpoints: [url], fetch: countingFetch }), requests: () => requests }
  },
  async NATS(defer) {
    const server = await stopOnCleanup(NatsServer.start(), defer)
    const clients: Awaited<ReturnType<typeof natsBucket>>[] = []
    const open = async () => {
      const client = await natsBucket(defer, server)
      clients.push(client)
      return natsStore(client.bucket)
    }
    return { open, requests: () => clients.reduce((sent, { connection }) => sent + connection.stats().outMsgs, 0) }
  },
} satisfies Record<string, (defer: Defer) => Promise<Backend>>

type Measure = (backend: Backend, keys: string[], seconds: number, defer: Defer) => Promise<Sample>

/** Creates two subjects for each database: one with the given number of keys, and one with ten times as many. */
export function scalingSubjects(keyCounts: Record<keyof typeof BACKENDS, number>, measure: Measure): SampledSubject[] {
  return (Object.keys(keyCounts) as (keyof typeof BACKENDS)[]).flatMap((engine) =>
    [keyCounts[engine], 10 * keyCounts[engine]].map((length) => ({
      name: `${engine}, ${length.toLocaleString('en-US')}`,
      async run(seconds, defer) {
        const keys = Array.from({ length }, (_, i) => `shard-${i}`)
        return measure(await BACKENDS[engine](defer), keys, seconds, defer)
      },
    })),
  )
}

/** Measures the background load on the client and the server, while the benchmark itself makes no calls. */
export async function measureIdleLoad(backend: Backend, seconds: number): Promise<Sample> {
  const before = {
    requests: await backend.requests(),
    serverMs: serverCpuMs(),
    ownMs: ownCpuMs(),
    ms: performance.now(),
  }
  await setTimeout(1_000 * seconds)
  const [elapsedMs, ownMs] = [performance.now() - before.ms, ownCpuMs() - before.ownMs]
  return {
    'requests/s': (1_000 * ((await backend.requests()) - before.requests)) / elapsedMs,
    'client CPU, %': (100 * ownMs) / elapsedMs,
    'server CPU, %': (100 * (serverCpuMs() - before.serverMs)) / elapsedMs,
  }
}

/** Maps 250 items at a time, because a burst of thousands of concurrent calls is not what is measured here. */
export async function mapInBatches<Item, Value>(items: readonly Item[], map: (item: Item) => Promise<Value>) {
  const values: Value[] = []
  for (let i = 0; i < items.length; i += 250) values.push(...(await Promise.all(items.slice(i, i + 250).map(map))))
  return values
}
