// Measures what one call costs in round trips and CPU time. Unlike throughput, these do not depend on how long the
// processes wait for each other.

import { type Defer, type RateSubject, REQUESTS, type SampledSubject, type Samples } from '../harness/benchmark.js'
import { withCleanups } from '../harness/cleanups.js'
import { countingCalls, type Handler, WebServer } from '../harness/web-server.js'
import { holdfastHit } from '../measure/cache.js'
import { COST_COLUMNS, COST_ROWS } from '../measure/cost-labels.js'
import { ownCpuMs, serverCpuMs } from '../measure/cpu.js'
import { holdSubject } from '../measure/locks.js'
import { postgresServer } from '../measure/postgres.js'
import { type Connect, redisAt, redisPort } from '../measure/redis.js'
import { countingProxy } from '../measure/round-trips.js'
import { setUpPostgres, setUpRedis } from '../measure/setups.js'
import { onceSubject } from './idempotency.js'

const WARM_UP_MS = 150

/** The clients and the web server stay open until the process exits, so that no round starts cold. */
const keepOpen: Defer = () => {}

let webServer: Promise<WebServer> | undefined

/** Makes calls for that many ms, and returns once none is in flight. */
type Caller = (handler: Handler, lengthMs: number) => Promise<void>

const singleCaller: Caller = async (handler, lengthMs) => {
  const endAtMs = performance.now() + lengthMs
  while (performance.now() < endAtMs) await handler(0)
}

const webRequests: Caller = async (handler, lengthMs) => {
  webServer ??= WebServer.start(REQUESTS.inFlight, keepOpen)
  const server = await webServer
  await server.runSlice(handler, lengthMs)
  await server.drain()
}

async function cpuPerCall(caller: Caller, handler: Handler, seconds: number) {
  await caller(handler, WARM_UP_MS)

  let calls = 0
  const counted: Handler = (worker) => {
    calls++
    return handler(worker)
  }

  // Reading the database's time is slow, so it stays outside the interval of this process.
  const [databaseBeforeMs, nodeBeforeMs] = [serverCpuMs(), ownCpuMs()]
  await caller(counted, 1_000 * seconds)
  const [nodeMs, databaseMs] = [ownCpuMs() - nodeBeforeMs, serverCpuMs() - databaseBeforeMs]
  return { nodeUs: (1_000 * nodeMs) / calls, databaseUs: (1_000 * databaseMs) / calls }
}

/** Returns a subject that connects to its database on this port. */
type SubjectAt = (port: number) => RateSubject

const countRoundTrips = (port: number, subjectAt: SubjectAt) =>
  withCleanups(async (defer) => {
    const proxy = await countingProxy(port, defer)
    const call = await subjectAt(proxy.port).open(defer)
    return proxy.usualRoundTrips(async (n) => call(0, n))
  })

function createSubject(name: string, findPort: () => Promise<number>, subjectAt: SubjectAt): SampledSubject {
  const open = async (port: number) => ({
    roundTrips: await countRoundTrips(port, subjectAt),
    handler: countingCalls(await subjectAt(port).open(keepOpen)),
  })
  let opened: ReturnType<typeof open> | undefined

  return {
    name,
    async run(seconds) {
      opened ??= findPort().then(open)
      const { roundTrips, handler } = await opened
      const single = await cpuPerCall(singleCaller, handler, seconds)
      const served = await cpuPerCall(webRequests, handler, seconds)
      return {
        [COST_COLUMNS.roundTrips]: roundTrips,
        [COST_COLUMNS.singleNode]: single.nodeUs,
        [COST_COLUMNS.singleDatabase]: single.databaseUs,
        [COST_COLUMNS.servedNode]: served.nodeUs,
        [COST_COLUMNS.servedDatabase]: served.databaseUs,
      }
    },
  }
}

const connectTo =
  (port: number): Connect =>
  async (defer, options) =>
    redisAt(port, defer, options)

const postgresPort = async () => (await postgresServer()).port

export default {
  title: 'The round trips and CPU time of one call',
  seconds: 0.8,
  subjects: [
    createSubject(COST_ROWS.lock, redisPort, (port) =>
      holdSubject(async (defer) => (await setUpRedis(connectTo(port), defer)).leases),
    ),
    createSubject(COST_ROWS.once, redisPort, (port) =>
      onceSubject('Redis', async (defer) => (await setUpRedis(connectTo(port), defer)).records),
    ),
    createSubject(COST_ROWS.hit, redisPort, (port) => holdfastHit(connectTo(port))),
    createSubject('A lock in Postgres', postgresPort, (port) =>
      holdSubject(async (defer) => (await setUpPostgres(defer, port)).leases),
    ),
    createSubject('`once` in Postgres', postgresPort, (port) =>
      onceSubject('Postgres', async (defer) => (await setUpPostgres(defer, port)).records),
    ),
    {
      name: COST_ROWS.nothing,
      run: async (seconds) => ({
        [COST_COLUMNS.servedNode]: (await cpuPerCall(webRequests, () => {}, seconds)).nodeUs,
      }),
    },
  ],
} satisfies Samples
