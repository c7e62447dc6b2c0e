// What the benchmarks of growth share: a new server of each kind, and the load that one client puts on it.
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
import { DURABLE, postgresPool } from './postgres.js'
import { countCommands, redisAt } from './redis.js'

export interface Site {
  /** A store with connections of its own. */
  open(): Promise<LeaseStore>
  /** How many requests all stores have sent so far. */
  requests(): Promise<number> | number
}

async function stopping<Server extends { stop(): Promise<void> }>(starting: Promise<Server>, defer: Defer) {
  const server = await starting
  defer(() => server.stop())
  return server
}

const SITES = {
  async Redis(defer) {
    const { port } = await stopping(RedisServer.start(), defer)
    return { open: async () => redisStore(redisAt(port, defer)), requests: countCommands(defer) }
  },
  async Postgres(defer) {
    const server = await stopping(PostgresServer.start({ settings: DURABLE }), defer)
    let requests = 0
    const open = async () => {
      const pool = await postgresPool(defer, server)
      // The server ends each answer with this message.
      return postgresStore(pool.on('connect', ({ connection }) => connection.on('readyForQuery', () => requests++)))
    }
    return { open, requests: () => requests }
  },
  async MariaDB(defer) {
    const server = await stopping(startMysql(), defer)
    const observer = await mysqlPool(defer, server)
    let readings = 0
    const requests = async () => {
      const [rows] = await observer.query<RowDataPacket[]>("SHOW GLOBAL STATUS LIKE 'Questions'")
      return Number(rows[0]?.Value) - ++readings
    }
    return { open: async () => mysqlStore(await mysqlPool(defer, server)), requests }
  },
  async MongoDB(defer) {
    const server = await stopping(MongodbServer.start(), defer)
    const observer = (await mongodbDb(defer, server)).admin()
    let readings = 0
    const requests = async () => Number((await observer.serverStatus()).network.numRequests) - ++readings
    return { open: async () => mongodbStore(await mongodbDb(defer, server)), requests }
  },
  async etcd(defer) {
    const { url } = await stopping(EtcdServer.start([]), defer)
    let requests = 0
    const counting: typeof fetch = (input, init) => {
      requests++
      return fetch(input, init)
    }
    return { open: async () => etcdStore({ endpoints: [url], fetch: counting }), requests: () => requests }
  },
  async NATS(defer) {
    const server = await stopping(NatsServer.start(), defer)
    const opened: Awaited<ReturnType<typeof natsBucket>>[] = []
    const open = async () => {
      const one = await natsBucket(defer, server)
      opened.push(one)
      return natsStore(one.bucket)
    }
    return { open, requests: () => opened.reduce((sent, { connection }) => sent + connection.stats().outMsgs, 0) }
  },
} satisfies Record<string, (defer: Defer) => Promise<Site>>

type Measure = (site: Site, keys: string[], seconds: number, defer: Defer) => Promise<Sample>

/** Two subjects for each server: with the given number of keys, and with ten times as many. */
export function growth(sizes: Record<keyof typeof SITES, number>, measure: Measure): SampledSubject[] {
  return (Object.keys(sizes) as (keyof typeof SITES)[]).flatMap((engine) =>
    [sizes[engine], 10 * sizes[engine]].map((length) => ({
      name: `${engine}, ${length.toLocaleString('en-US')}`,
      async run(seconds, defer) {
        const keys = Array.from({ length }, (_, i) => `shard-${i}`)
        return measure(await SITES[engine](defer), keys, seconds, defer)
      },
    })),
  )
}

/** The load on client and server while nothing but time passes. */
export async function loadDuring(site: Site, seconds: number): Promise<Sample> {
  const before = { requests: await site.requests(), serverMs: serverCpuMs(), ownMs: ownCpuMs(), ms: performance.now() }
  await setTimeout(1_000 * seconds)
  const [tookMs, ownMs] = [performance.now() - before.ms, ownCpuMs() - before.ownMs]
  return {
    'requests/s': (1_000 * ((await site.requests()) - before.requests)) / tookMs,
    'client CPU, %': (100 * ownMs) / tookMs,
    'server CPU, %': (100 * (serverCpuMs() - before.serverMs)) / tookMs,
  }
}

/** Maps in parts of 250: all at once would be a benchmark of something else. */
export async function inParts<Item, Value>(items: readonly Item[], map: (item: Item) => Promise<Value>) {
  const values: Value[] = []
  for (let i = 0; i < items.length; i += 250) values.push(...(await Promise.all(items.slice(i, i + 250).map(map))))
  return values
}
