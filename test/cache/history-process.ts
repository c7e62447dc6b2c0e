// A process of history.test.ts. It reads and writes rows through the cache and through a naive cache-aside, and records
// every call. Arguments: its number, the port of the database, the topology of Redis, and its ports.

import { createCache } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { Cluster, Redis } from 'ioredis'
import { realSleep } from '../servers/waiting.js'
import { serve } from './remote.js'

export type Way = 'read-after-write' | 'strong' | 'naive'

/** A read at its start, or a write at its end. The time is in ms of a clock that all processes share. */
export interface RecordedCall {
  readonly way: Way
  readonly id: number
  readonly version: number
  at: number
}

const IDS = Array.from({ length: 150 }, (_, i) => i)
const WAYS = ['read-after-write', 'strong', 'naive'] as const
const [place, databasePort, topology, ...ports] = process.argv.slice(2)
const host = '127.0.0.1'
const nodes = ports.map((port) => ({ host, port: Number(port) }))
const now = () => Number(process.hrtime.bigint()) / 1e6
const ignore = () => {}

const database = new Redis(Number(databasePort), host)
// One process follows Sentinel's announcement at once. The other stays on the old primary until that is demoted.
const sentinel = { name: 'holdfast', sentinels: nodes, failoverDetector: place === '0' }
const redis =
  topology === 'cluster' ? new Cluster(nodes) : new Redis(topology === 'sentinel' ? sentinel : { ...nodes[0] })
redis.on('error', ignore)

const reads: RecordedCall[] = []
const writes: RecordedCall[] = []
/** The writes that ended while the store was down. Their invalidations count from `store-up`. */
let delayed: RecordedCall[] | undefined
const cache = createCache({
  store: redisCacheStore(redis),
  storeTimeoutMs: 2_000,
  onEvent({ type }) {
    if (type === 'store-down') delayed ??= []
    if (type !== 'store-up') return
    for (const write of delayed ?? []) writes.push({ ...write, at: now() })
    delayed = undefined
  },
})

const query = async (way: Way, id: number) => Number(await database.get(`${way}:${id}`))
const commit = (way: Way, id: number) => database.incr(`${way}:${id}`)
const namespaceOf = (way: 'read-after-write' | 'strong') =>
  cache.namespace(way, { consistency: way, ttlMs: 600_000, load: (id: number) => query(way, id) })
const namespaces = { 'read-after-write': namespaceOf('read-after-write'), strong: namespaceOf('strong') }

async function get(way: Way, id: number): Promise<number> {
  if (way !== 'naive') return namespaces[way].get(id)
  const cached = await redis.get(`naive:${id}`)
  if (cached !== null) return Number(cached)
  const version = await query(way, id)
  await redis.set(`naive:${id}`, version)
  return version
}

async function read(way: Way, id: number): Promise<void> {
  const at = now()
  reads.push({ way, id, at, version: await get(way, id) })
}

async function write(way: Way, id: number): Promise<void> {
  const version = await (way === 'naive' ? commit(way, id) : namespaces[way].update(id, () => commit(way, id)))
  if (way === 'naive') await redis.del(`naive:${id}`)
  ;((way === 'naive' ? undefined : delayed) ?? writes).push({ way, id, version, at: now() })
}

let isRunning = true
let loops: Promise<void>[] = []
async function repeat(call: (id: number) => Promise<void>, pauseMs: number): Promise<void> {
  for (; isRunning; await realSleep(pauseMs)) await call(Math.floor(Math.random() * IDS.length)).catch(ignore)
}

const functions = {
  /** Reads every row in every way. Returns the number of hits. */
  async readAll(): Promise<number> {
    const hits = () => namespaces.strong.stats.hits + namespaces['read-after-write'].stats.hits
    const before = hits()
    await Promise.all(WAYS.flatMap((way) => IDS.map((id) => read(way, id).catch(ignore))))
    return hits() - before
  },
  start(): void {
    loops = WAYS.flatMap((way) => [repeat((id) => read(way, id), 20), repeat((id) => write(way, id), 100)])
  },
  writeCount: () => Math.min(...WAYS.map((way) => writes.filter((one) => one.way === way).length)),
  /** Resolves 1.2 seconds after this process has reached the server with this port. A busy machine stretches that time. */
  async settleOn(port: number, key: string): Promise<{ movedAt: number; settledAt: number }> {
    const isThere = async () => {
      const info = await redis.eval("return redis.call('info', 'server')", 1, key).catch(ignore)
      return String(info).includes(`tcp_port:${port}\r`)
    }
    while (!(await isThere())) await realSleep(50)
    const movedAt = now()
    for (let ticks = 0; ticks < 12 || delayed !== undefined; ticks++) await realSleep(100).then(isThere)
    return { movedAt, settledAt: now() }
  },
  async stop(): Promise<void> {
    isRunning = false
    await Promise.all(loops)
  },
  calls: () => ({ reads, writes }),
}
export type Program = typeof functions
serve(functions)
