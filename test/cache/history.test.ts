// @module-tag servers
// Two real processes read and write while Redis loses recent invalidations in a restart or a failover. The history of
// their calls is then checked for stale reads. A read is stale if it returns a lower version than a write that had
// ended before the read began. As a control, a naive cache-aside runs in the same processes, and must have stale reads.
import { expect, it, onTestFinished, type TestContext } from 'vitest'
import { hashSlot } from '../../src/stores/redis/driver/slot.js'
import { bundleProgram } from '../bundle-program.js'
import { RedisCluster, RedisReplication, RedisServer, redisCli, tryRedisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import type { Program, RecordedCall } from './history-process.js'
import { RemoteProcess } from './remote.js'

const PROGRAM = await bundleProgram(new URL('history-process.ts', import.meta.url))
/**
 * How long a reader trusts its epoch, the generation of entries that a failover replaces. With the 1.2 seconds of
 * `settleOnPrimary`, this makes the two seconds for which the docs allow stale reads.
 */
const EPOCH_TRUST_MS = 800
/** The program has 150 rows in each of two namespaces. */
const CACHED_ENTRY_COUNT = 300
const WAIT_MS = 90_000

const nowMs = () => Number(process.hrtime.bigint()) / 1e6

async function stopAfterTest<Server extends { stop(): Promise<void> }>(starting: Promise<Server>): Promise<Server> {
  const server = await starting
  onTestFinished(() => server.stop())
  return server
}

/** Starts two processes, and waits until they have cached all rows. */
async function startApplication(topology: string, ports: readonly number[]) {
  const database = await stopAfterTest(RedisServer.start())
  const startWorker = (index: number) => {
    const worker = new RemoteProcess<Program>(PROGRAM, [index, database.port, topology, ...ports])
    onTestFinished(() => worker.kill())
    return worker
  }
  const firstWorker = startWorker(0)
  const workers = [firstWorker, startWorker(1)]

  const readUntilAllHit = (worker: RemoteProcess<Program>) =>
    waitUntil('only hits', async () => (await worker.call('readAll')) === CACHED_ENTRY_COUNT, WAIT_MS)
  for (const worker of workers) await readUntilAllHit(worker)

  /** Resolves when enough rows have changed that some of them will not be written, and so invalidated, again. */
  async function startTraffic(): Promise<void> {
    await Promise.all(workers.map((worker) => worker.call('startTraffic')))
    await waitUntil('writes', async () => (await firstWorker.call('minWriteCount')) >= 12, WAIT_MS)
  }

  /**
   * Waits until both processes use the primary on `port`, and checks all reads. The cache may return stale values only
   * in a window from `windowStartMs` until two seconds after both have reached that primary.
   */
  async function expectStaleReadsOnlyInWindow(
    { annotate }: TestContext,
    { port, routingKey = 'any', windowStartMs }: { port: number; routingKey?: string; windowStartMs: number },
  ): Promise<void> {
    const arrivals = await Promise.all(workers.map((worker) => worker.call('settleOnPrimary', port, routingKey)))
    const bothReachedAtMs = Math.max(...arrivals.map(({ reachedAtMs }) => reachedAtMs))
    const windowEndMs = Math.max(...arrivals.map(({ settledAtMs }) => settledAtMs)) + EPOCH_TRUST_MS
    await waitUntil('the end of the window', () => nowMs() > windowEndMs)

    // Reading every row again exposes each entry that is still stale.
    await Promise.all(workers.map((worker) => worker.call('stopTraffic')))
    for (const worker of workers) await readUntilAllHit(worker)

    const histories = await Promise.all(workers.map((worker) => worker.call('recordedCalls')))
    const reads = histories.flatMap((history) => history.reads)
    const writes = histories.flatMap((history) => history.writes)
    const missesWrite = (read: RecordedCall, write: RecordedCall) =>
      write.id === read.id && write.strategy === read.strategy && write.atMs < read.atMs && write.version > read.version
    const staleReads = reads.filter((read) => writes.some((write) => missesWrite(read, write)))
    const staleCacheReads = staleReads.filter(({ strategy }) => strategy !== 'naive')
    const staleNaiveReads = staleReads.filter(({ strategy }) => strategy === 'naive')

    const lastStaleMs = Math.round(Math.max(...staleCacheReads.map(({ atMs }) => atMs)) - bothReachedAtMs)
    const lastStaleNote = staleCacheReads.length === 0 ? '' : `, the last ${lastStaleMs} ms after the move`
    const staleCounts = `${staleNaiveReads.length} naive, ${staleCacheReads.length} of the cache`
    await annotate(`${reads.length} reads; stale: ${staleCounts}${lastStaleNote}`)

    expect(staleCacheReads.filter(({ atMs }) => atMs < windowStartMs || atMs > windowEndMs)).toEqual([])
    // The control proves that Redis really lost invalidations.
    expect(staleNaiveReads.filter(({ atMs }) => atMs > windowEndMs).length).toBeGreaterThan(0)
  }

  return { startTraffic, expectStaleReadsOnlyInWindow }
}

it('after Redis restarts from an older snapshot, no read is stale', async (context) => {
  const server = await stopAfterTest(RedisServer.start())
  const { startTraffic, expectStaleReadsOnlyInWindow } = await startApplication('single', [server.port])

  // The snapshot is taken before any write, so the restart brings back the entries that the writes have invalidated.
  await redisCli(server.port, 'save')
  await startTraffic()
  await server.kill()
  await server.start()

  // This window never opens.
  await expectStaleReadsOnlyInWindow(context, { port: server.port, windowStartMs: Number.POSITIVE_INFINITY })
})

it('in a planned Sentinel failover, stale reads end within 2 s of the move to the new primary', async (context) => {
  const replication = await stopAfterTest(RedisReplication.start())
  const [primary, replica] = replication.servers as [RedisServer, RedisServer]
  for (const port of replication.sentinelPorts) {
    // Sentinel aborts a failover that exceeds this timeout, which the test servers set to only 5 seconds.
    await redisCli(port, 'sentinel', 'set', replication.name, 'failover-timeout', '60000')
    // With these shorter periods, the old primary accepts writes for about 4 more seconds instead of 11.
    await redisCli(port, 'sentinel', 'debug', 'info-period', '500', 'publish-period', '750')
  }
  const { startTraffic, expectStaleReadsOnlyInWindow } = await startApplication('sentinel', replication.sentinelPorts)
  await startTraffic()

  // One process stays on the old primary until its demotion, so the new primary never gets those invalidations.
  const windowStartMs = nowMs()
  const failOver = () => redisCli(replication.sentinelPorts[0] as number, 'sentinel', 'failover', replication.name)
  await waitUntil('the start of the failover', async () => (await failOver()) === 'OK', WAIT_MS)
  await waitUntil('the demotion', async () => (await tryRedisCli(primary.port, 'role')).startsWith('slave'), WAIT_MS)

  await expectStaleReadsOnlyInWindow(context, { port: replica.port, windowStartMs })
})

it('if a lagging Cluster replica takes over, stale reads end within 2 s of the move to it', async (context) => {
  const cluster = await stopAfterTest(RedisCluster.start({ replicas: true }))
  // The node that will fail has entries, but their epoch is in the slot of `{meta}` on another node.
  const epochNode = await cluster.findSlotOwner(hashSlot('{meta}'))
  const routingKey = (await cluster.findSlotOwner(hashSlot('a'))).port === epochNode.port ? 'b' : 'a'
  const { node: primary, replica } = await cluster.findShard(hashSlot(routingKey))
  expect(primary.port).not.toBe(epochNode.port)

  const { startTraffic, expectStaleReadsOnlyInWindow } = await startApplication('cluster', cluster.ports)
  const countKeys = (server: RedisServer) => redisCli(server.port, 'dbsize')
  await waitUntil('replication', async () => (await countKeys(primary)) === (await countKeys(replica)), WAIT_MS)

  // Disconnect the replica. The wrong password keeps it from reconnecting, so it misses all invalidations.
  await redisCli(replica.port, 'config', 'set', 'masterauth', 'wrong')
  await redisCli(replica.port, 'client', 'kill', 'type', 'master')
  await startTraffic()

  await primary.kill()
  const windowStartMs = nowMs()
  expect(await redisCli(replica.port, 'cluster', 'failover', 'takeover')).toBe('OK')

  await expectStaleReadsOnlyInWindow(context, { port: replica.port, routingKey, windowStartMs })
})
