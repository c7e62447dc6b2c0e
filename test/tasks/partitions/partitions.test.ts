// `leases.partition` in virtual time. A round trip takes 2 ms.
import { beforeEach, expect, it } from 'vitest'
import { NotOwnerError, type PartitionLease, type PartitionOptions, type Partitions } from '../../../src/index.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
/** For each change of owner, how long the partition had none. */
let gapsMs: number[]
let endedMs: Map<number, number>
beforeEach(() => {
  cluster = new Cluster()
  gapsMs = []
  endedMs = new Map()
})

async function join(options: Partial<PartitionOptions> = {}, node = cluster.start()) {
  const partitions = node.leases.partition('orders', { count: 64, ...options }, async (lease) => {
    gapsMs.push(cluster.time.nowMs - (endedMs.get(lease.partition) ?? 0))
    await untilAborted(lease)
    endedMs.set(lease.partition, cluster.time.nowMs)
  })
  await cluster.advance(370)
  return { ...node, partitions }
}

async function settle() {
  await cluster.advance(20_000)
  return gapsMs.splice(0)
}

const shares = (...nodes: { partitions: Partitions }[]) => nodes.map(({ partitions }) => partitions.owned.length)

it('a fifth process gets 12 of 64 partitions after settleMs, each within three round trips', async () => {
  const nodes = [await join(), await join(), await join(), await join()]
  await settle()
  nodes.push(await join())
  await cluster.advance(9_000)
  expect(shares(...nodes)).toEqual([16, 16, 16, 16, 0])
  const moves = await settle()
  expect(shares(...nodes)).toEqual([13, 13, 13, 13, 12])
  expect(moves).toHaveLength(12)
  expect(Math.max(...moves)).toBeLessThan(6)
  expect(cluster.events('work-failed')).toEqual([])
})

it.each([
  ['stop', 6],
  ['close', 2_020],
])('a rolling restart with %s moves each partition once, with gaps below %i ms', async (how, mostMs) => {
  const nodes = [await join(), await join(), await join(), await join(), await join()]
  await settle()
  for (const old of nodes) {
    await join()
    await cluster.advanceUntilSettled(how === 'stop' ? old.partitions.stop() : old.leases.close())
    await cluster.advance(3_000)
    expect(old.process.keepsAlive).toBe(false)
  }
  const moves = await settle()
  expect(moves).toHaveLength(64)
  expect(Math.max(...moves)).toBeLessThan(mostMs)
  expect(cluster.events('work-failed')).toEqual([])
})

it('the last process stops without waiting for a next owner', async () => {
  const { partitions } = await join({ count: 1_000 })
  expect(partitions.owned).toHaveLength(1_000)
  await cluster.advanceUntilSettled(partitions[Symbol.asyncDispose]())
  expect(cluster.time.nowMs).toBeLessThan(700)
  expect(cluster.events('released')).toHaveLength(1_001)
})

it('a frozen process loses its partitions within ttl + 5 s, serves none on waking, and gets a share again', async () => {
  const [frozen, other] = [await join(), await join()]
  await settle()
  frozen.process.pause()
  await cluster.advanceUntil(() => gapsMs.length === 32, 35_000)
  frozen.process.resume()
  expect(shares(frozen, other)).toEqual([0, 64])
  await settle()
  expect(shares(frozen, other)).toEqual([32, 32])
})

it('while processes keep joining, a newcomer waits six times settleMs at most', async () => {
  const [, waiting] = [await join(), await join()]
  for (let i = 1; i <= 10; i++) {
    expect(shares(waiting)).toEqual([0])
    await join()
    await cluster.advance(6_000)
  }
  expect(waiting.partitions.owned.length).toBeGreaterThan(0)
})

it('a process whose partitions fail leaves them to the others, and returns when it has recovered', async () => {
  let isBroken = true
  const broken = await join({ prepare: () => isBroken && Promise.reject(new Error('no database')) })
  await settle()
  expect(cluster.events('released').map(({ key }) => key)).not.toContain('orders#members')
  const healthy = await join()
  await cluster.advanceUntil(() => gapsMs.length === 64, 5_000)
  isBroken = false
  await settle()
  expect(shares(broken, healthy)).toEqual([32, 32])
})

it('a process with another count is reported, and owns nothing until the last old call has ended', async () => {
  const [old, changed] = [await join({ count: 1 }), await join({ count: 8 })]
  await settle()
  expect(cluster.events('work-failed')).toMatchObject([{ key: 'orders', cause: { option: 'count' } }])
  const call = old.partitions.run('a', () => old.process.wait(8_000))
  void old.partitions.stop()
  await cluster.advanceUntilSettled(call)
  expect(shares(changed)).toEqual([0])
  await settle()
  expect(shares(changed)).toEqual([8])
})

it('a process that was frozen while the count changed takes none of its old partitions back', async () => {
  const [old, changed] = [await join(), await join({ count: 8 })]
  old.process.pause()
  await cluster.advance(20_000)
  await settle()
  old.process.resume()
  expect(await settle()).toEqual([])
  expect(shares(old, changed)).toEqual([0, 8])
})

it.each([false, true])('after a revoke of all members with force %s, the processes join again', async (force) => {
  const nodes = [await join(), await join()]
  await settle()
  await cluster.store.revoke('orders#members', { force })
  await cluster.advance(40_000)
  expect(shares(...nodes)).toEqual([32, 32])
})

it('run takes one call per id at a time, in order, also after a call has thrown', async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 1 })
  await cluster.advance(100)
  const call = (id: string) => partitions.run(id, () => process.wait(100).then(() => Math.round(cluster.time.nowMs)))
  const failed = partitions.run('a', () => Promise.reject('broken')).catch(String)
  const results = await cluster.advanceUntilSettled(Promise.all([failed, call('a'), call('a'), call('b')]))
  expect(results).toEqual(['broken', 200, 300, 200])
})

it('in a move, running calls end first, then prepare runs, and only then the new owner accepts calls', async () => {
  const steps: string[] = []
  const old = await join({ count: 1 })
  const node = cluster.start()
  const next = await join({ count: 1, prepare: () => steps.push('prepare') && node.process.wait(1_000) }, node)
  const ask = ({ partitions }: typeof old) =>
    partitions.run('a', () => 'served').catch((error) => error.owner?.holder ?? 'moving')
  void old.partitions.run('a', () => old.process.wait(6_000).then(() => steps.push('call ended')))
  const queued = ask(old)
  void old.partitions.stop()
  const answers = () => cluster.advanceUntilSettled(Promise.all([ask(old), ask(next)]))
  await cluster.advance(5_000)
  expect(await answers()).toEqual(['moving', old.name])
  await cluster.advance(1_500)
  expect(steps).toEqual(['call ended', 'prepare'])
  expect(await queued).not.toBe('served')
  expect(await answers()).toEqual([next.name, 'moving'])
  expect(next.partitions.leaseOf('a')).toBeUndefined()
  await cluster.advance(1_000)
  expect(await answers()).toEqual([next.name, 'served'])
  expect(next.partitions.leaseOf('a')).toMatchObject({ key: 'orders#0', partition: 0 })
})

it("NotOwnerError has the owner's meta, and a hundred of them cost one request", async () => {
  await join({ count: 1, meta: { url: 'http://a' } })
  const { partitions, network } = await join({ count: 1 })
  const sent = network.calls.length
  for (let i = 0; i < 100; i++) {
    const error = await cluster.advanceUntilSettled(partitions.run('a', () => {}).catch((error) => error))
    expect(error).toBeInstanceOf(NotOwnerError)
    expect(error).toMatchObject({ code: 'NOT_OWNER', partition: 0, owner: { meta: { url: 'http://a' } } })
  }
  expect(network.calls.length - sent).toBe(1)
})

it('a call during which the lease is lost rejects, with its value as the outcome', async () => {
  const { partitions, process, network } = await join({ count: 1 })
  network.always('renew', { dropBefore: 'error' })
  const call = partitions.run('a', () => process.wait(28_000).then(() => 'old value'))
  await expect(cluster.advanceUntilSettled(call)).rejects.toMatchObject({
    code: 'LEASE_LOST',
    outcome: { value: 'old value' },
  })
})

it.each([
  { count: 0 },
  { count: 1_025 },
  { count: '8' },
  { count: undefined },
  { prepare: 1 },
  { settleMs: -1 },
  { forceMoves: 1 },
  { limit: 2 },
])('partition refuses %o', async (options) => {
  await expect(join(options as never)).rejects.toMatchObject({ option: Object.keys(options)[0] })
})

it('partition refuses an id that is no string or whole number, and a store without limit', async () => {
  const { partitions } = await join()
  expect(() => partitions.partitionOf(4.2)).toThrow('id must be a string')
  const store = { ...cluster.store, capabilities: { ...cluster.store.capabilities, limit: false } }
  await expect(join({}, cluster.start({ store }))).rejects.toThrow('use Postgres')
})

it.each<[string, (lease: PartitionLease) => unknown, number]>([
  ['release', (lease) => lease.release(), 1],
  ['asyncDispose', (lease) => lease[Symbol.asyncDispose](), 1],
  ['detach', (lease) => expect(lease.detach()).toEqual(lease.grant), 0],
])('the work of a partition can renew its lease, and end it with %s', async (_, end, released) => {
  const { leases } = cluster.start()
  const lease = await cluster.advanceUntilSettled(
    new Promise<PartitionLease>((resolve) =>
      leases.partition('orders', { count: 1 }, (own) => {
        resolve(own)
        return untilAborted(own)
      }),
    ),
  )
  await cluster.advance(1_000)
  const beforeMs = lease.remainingMs
  await cluster.advanceUntilSettled(lease.renew())
  expect(lease.remainingMs).toBeGreaterThan(beforeMs + 900)
  await cluster.advanceUntilSettled(Promise.resolve(end(lease)))
  expect([lease.held, lease.signal.aborted]).toEqual([false, true])
  expect(cluster.events('released').filter(({ key }) => key === lease.key)).toHaveLength(released)
})

it('stop ends the work and resolves although the plan cannot be read', async () => {
  const { partitions, network } = await join({ count: 4 })
  await settle()
  network.always('inspect', { dropBefore: 'error' })
  await cluster.advanceUntilSettled(partitions.stop())
  expect([partitions.owned, endedMs.size]).toEqual([[], 4])
})
