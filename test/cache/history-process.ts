// The child process of history.test.ts. It reads and writes rows through the cache and through a naive cache-aside, and
// records every call. The "database" is a second Redis server, in which each row is just a version counter.
//
// Arguments: the index of this process, the port of the database, the topology of the cache's Redis, and its ports.

import { setLogger } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { Cluster, Redis } from 'ioredis'
import { realSleep } from '../servers/waiting.js'
import { serve } from './remote.js'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

/** Two consistency levels of the cache, and the naive cache-aside. Each strategy has its own rows. */
export type Strategy = 'read-after-write' | 'strong' | 'naive'

export interface RecordedCall {
  readonly strategy: Strategy
  readonly id: number
  readonly version: number
  /** The start of a read, or the end of a write, on a clock that all processes share. */
  atMs: number
}

const ROW_IDS = Array.from({ length: 150 }, (_, i) => i)
const STRATEGIES = ['read-after-write', 'strong', 'naive'] as const
const [processIndex, databasePort, topology, ...ports] = process.argv.slice(2)
const host = '127.0.0.1'
const nodes = ports.map((port) => ({ host, port: Number(port) }))
const nowMs = () => Number(process.hrtime.bigint()) / 1e6
const ignore = () => {}

const database = new Redis(Number(databasePort), host)
// One process follows Sentinel's announcement immediately. The other stays on the old primary until that is demoted.
const sentinelOptions = { name: 'holdfast', sentinels: nodes, failoverDetector: processIndex === '0' }
const redis =
  topology === 'cluster' ? new Cluster(nodes) : new Redis(topology === 'sentinel' ? sentinelOptions : { ...nodes[0] })
redis.on('error', ignore)

const reads: RecordedCall[] = []
const writes: RecordedCall[] = []
/** Set during an outage. The cache delays the invalidations of these writes, so they count as ending at `store-up`. */
let writesDuringOutage: RecordedCall[] | undefined
const cache = createCache({
  store: redisCacheStore(redis),
  storeTimeoutMs: 2_000,
  onEvent({ type }) {
    if (type === 'store-down') writesDuringOutage ??= []
    if (type !== 'store-up') return

    for (const write of writesDuringOutage ?? []) writes.push({ ...write, atMs: nowMs() })
    writesDuringOutage = undefined
  },
})

const queryVersion = async (strategy: Strategy, id: number) => Number(await database.get(`${strategy}:${id}`))
const incrementVersion = (strategy: Strategy, id: number) => database.incr(`${strategy}:${id}`)
const createNamespace = (consistency: 'read-after-write' | 'strong') =>
  cache.namespace(consistency, { consistency, ttlMs: 600_000, load: (id: number) => queryVersion(consistency, id) })
const namespaces = { 'read-after-write': createNamespace('read-after-write'), strong: createNamespace('strong') }

async function getCachedVersion(strategy: Strategy, id: number): Promise<number> {
  if (strategy !== 'naive') return namespaces[strategy].get(id)

  const cached = await redis.get(`naive:${id}`)
  if (cached !== null) return Number(cached)
  const version = await queryVersion(strategy, id)
  await redis.set(`naive:${id}`, version)
  return version
}

async function readAndRecord(strategy: Strategy, id: number): Promise<void> {
  const atMs = nowMs()
  reads.push({ strategy, id, atMs, version: await getCachedVersion(strategy, id) })
}

async function writeAndRecord(strategy: Strategy, id: number): Promise<void> {
  const commit = () => incrementVersion(strategy, id)
  const version = await (strategy === 'naive' ? commit() : namespaces[strategy].update(id, commit))
  if (strategy === 'naive') await redis.del(`naive:${id}`)

  const log = strategy === 'naive' ? writes : (writesDuringOutage ?? writes)
  log.push({ strategy, id, version, atMs: nowMs() })
}

let isRunning = true
let trafficLoops: Promise<void>[] = []
async function repeatOnRandomRows(call: (id: number) => Promise<void>, pauseMs: number): Promise<void> {
  for (; isRunning; await realSleep(pauseMs)) await call(Math.floor(Math.random() * ROW_IDS.length)).catch(ignore)
}

const functions = {
  /** Reads every row with every strategy. Returns the number of hits in the cache's two namespaces. */
  async readAll(): Promise<number> {
    const countHits = () => namespaces.strong.stats.hits + namespaces['read-after-write'].stats.hits
    const hitsBefore = countHits()
    await Promise.all(STRATEGIES.flatMap((strategy) => ROW_IDS.map((id) => readAndRecord(strategy, id).catch(ignore))))
    return countHits() - hitsBefore
  },

  startTraffic(): void {
    trafficLoops = STRATEGIES.flatMap((strategy) => [
      repeatOnRandomRows((id) => readAndRecord(strategy, id), 20),
      repeatOnRandomRows((id) => writeAndRecord(strategy, id), 100),
    ])
  },

  /** The number of writes of the strategy that has made the fewest. */
  minWriteCount: () =>
    Math.min(...STRATEGIES.map((strategy) => writes.filter((write) => write.strategy === strategy).length)),

  /**
   * Resolves 1.2 seconds after this process has reached the server on `port`, and not during an outage. A busy machine
   * stretches that time. In a Cluster, `routingKey` selects the node to ask.
   */
  async settleOnPrimary(port: number, routingKey: string): Promise<{ reachedAtMs: number; settledAtMs: number }> {
    const hasReachedPrimary = async () => {
      const info = await redis.eval("return redis.call('info', 'server')", 1, routingKey).catch(ignore)
      return String(info).includes(`tcp_port:${port}\r`)
    }

    while (!(await hasReachedPrimary())) await realSleep(50)
    const reachedAtMs = nowMs()

    for (let ticks = 0; ticks < 12 || writesDuringOutage !== undefined; ticks++)
      await realSleep(100).then(hasReachedPrimary)
    return { reachedAtMs, settledAtMs: nowMs() }
  },

  async stopTraffic(): Promise<void> {
    isRunning = false
    await Promise.all(trafficLoops)
  },

  recordedCalls: () => ({ reads, writes }),
}
export type Program = typeof functions
serve(functions)
