// Real processes read and write while Redis goes back in time. A read is old if it returns a lower version than a write
// that had ended before the read began. A naive cache-aside runs in the same processes, and has to fail.
import { expect, it, onTestFinished, type TestContext } from 'vitest'
import { hashSlot } from '../../src/stores/redis/driver/slot.js'
import { bundleProgram } from '../bundle-program.js'
import { RedisCluster, RedisReplication, RedisServer, redisCli, tryRedisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import type { Program, RecordedCall } from './history-process.js'
import { RemoteProcess } from './remote.js'

const PROGRAM = await bundleProgram(new URL('history-process.ts', import.meta.url))
/** How long a reader trusts its epoch. With the 1.2 seconds of `settleOn`, these are the two seconds of the guide. */
const TRUST_MS = 800
const WAIT_MS = 90_000

const now = () => Number(process.hrtime.bigint()) / 1e6

async function started<Server extends { stop(): Promise<void> }>(starting: Promise<Server>): Promise<Server> {
  const server = await starting
  onTestFinished(() => server.stop())
  return server
}

/** Starts two processes, which cache all rows. */
async function application(topology: string, ports: readonly number[]) {
  const database = await started(RedisServer.start())
  const start = (place: number) => {
    const remote = new RemoteProcess<Program>(PROGRAM, [place, database.port, topology, ...ports])
    onTestFinished(() => remote.kill())
    return remote
  }
  const [first, second] = [start(0), start(1)]
  const both = [first, second]
  const warm = (one: RemoteProcess<Program>) =>
    waitUntil('only hits', async () => (await one.call('readAll')) === 300, WAIT_MS)
  for (const one of both) await warm(one)

  /** Starts the traffic, and resolves when enough rows have changed that some stay unchanged afterwards. */
  async function write(): Promise<void> {
    await Promise.all(both.map((one) => one.call('start')))
    await waitUntil('writes', async () => (await first.call('writeCount')) >= 12, WAIT_MS)
  }

  /** Waits until both use the new primary, and checks all reads. `windowFrom`: since when old reads are allowed. */
  async function judge({ annotate }: TestContext, port: number, key: string, windowFrom: number): Promise<void> {
    const moves = await Promise.all(both.map((one) => one.call('settleOn', port, key)))
    const movedAt = Math.max(...moves.map((move) => move.movedAt))
    const windowTo = Math.max(...moves.map((move) => move.settledAt)) + TRUST_MS
    await waitUntil('the end of the window', () => now() > windowTo)
    await Promise.all(both.map((one) => one.call('stop')))
    for (const one of both) await warm(one)

    const calls = await Promise.all(both.map((one) => one.call('calls')))
    const [reads, writes] = [calls.flatMap((one) => one.reads), calls.flatMap((one) => one.writes)]
    const overtakes = (write: RecordedCall, read: RecordedCall) =>
      write.id === read.id && write.way === read.way && write.at < read.at && write.version > read.version
    const old = reads.filter((read) => writes.some((write) => overtakes(write, read)))
    const own = old.filter(({ way }) => way !== 'naive')
    const last =
      own.length === 0
        ? ''
        : `, the last ${Math.round(Math.max(...own.map(({ at }) => at)) - movedAt)} ms after the move`
    await annotate(`${reads.length} reads; old: ${old.length - own.length} naive, ${own.length} of the cache${last}`)
    expect(own.filter(({ at }) => at < windowFrom || at > windowTo)).toEqual([])
    expect(old.filter(({ way, at }) => way === 'naive' && at > windowTo).length).toBeGreaterThan(0)
  }
  return { write, judge }
}

it('after a restart from a snapshot, no read is old', async (context) => {
  const server = await started(RedisServer.start())
  const { write, judge } = await application('single', [server.port])
  await redisCli(server.port, 'save')
  await write()
  await server.kill()
  await server.start()
  await judge(context, server.port, 'any', Number.POSITIVE_INFINITY)
})

it('in a planned Sentinel failover, no read is old from two seconds after the processes have moved', async (context) => {
  const replication = await started(RedisReplication.start())
  const [primary, replica] = replication.servers as [RedisServer, RedisServer]
  for (const port of replication.sentinelPorts) {
    await redisCli(port, 'sentinel', 'set', replication.name, 'failover-timeout', '60000')
    // The old primary then goes on for about 4 seconds instead of 11.
    await redisCli(port, 'sentinel', 'debug', 'info-period', '500', 'publish-period', '750')
  }
  const { write, judge } = await application('sentinel', replication.sentinelPorts)
  await write()
  const from = now()
  const failOver = () => redisCli(replication.sentinelPorts[0] as number, 'sentinel', 'failover', replication.name)
  await waitUntil('the start of the failover', async () => (await failOver()) === 'OK', WAIT_MS)
  await waitUntil('the demotion', async () => (await tryRedisCli(primary.port, 'role')).startsWith('slave'), WAIT_MS)
  await judge(context, replica.port, 'any', from)
})

it('when a lagging replica takes over in a Cluster, no read is old from two seconds after the move', async (context) => {
  const cluster = await started(RedisCluster.start({ replicas: true }))
  // The node that fails has entries, and another node has their epoch.
  const meta = await cluster.findSlotOwner(hashSlot('{meta}'))
  const key = (await cluster.findSlotOwner(hashSlot('a'))).port === meta.port ? 'b' : 'a'
  const { node, replica } = await cluster.findShard(hashSlot(key))
  expect(node.port).not.toBe(meta.port)
  const { write, judge } = await application('cluster', cluster.ports)
  const keys = (server: RedisServer) => redisCli(server.port, 'dbsize')
  await waitUntil('replication', async () => (await keys(node)) === (await keys(replica)), WAIT_MS)
  await redisCli(replica.port, 'config', 'set', 'masterauth', 'wrong')
  await redisCli(replica.port, 'client', 'kill', 'type', 'master')
  await write()
  await node.kill()
  const from = now()
  expect(await redisCli(replica.port, 'cluster', 'failover', 'takeover')).toBe('OK')
  await judge(context, replica.port, key, from)
})
