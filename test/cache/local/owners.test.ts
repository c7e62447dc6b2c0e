import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { Cluster } from '../../tasks/cluster.js'
import { Gate } from '../gate.js'
import { openCache, range, Table, versionOf } from '../helpers.js'

const TTL_MS = 300_000

async function setup() {
  const cluster = new Cluster()
  const table = new Table()
  /** Without a store, no message reaches another process, and only the leases keep the copies right. */
  async function join(store?: MemoryCacheStore) {
    const { leases, process } = cluster.start()
    const owners = leases.partition('rows', { count: 2, settleMs: 0 })
    const cache = openCache({ clock: process.clock, ...(store && { store }) })
    const rows = cache.namespace('rows', {
      owners,
      load: table.load,
      tags: (row) => [row.org],
      ttlMs: TTL_MS,
      loadTimeoutMs: TTL_MS,
    })
    await cluster.advance(20_000)
    const id = range(100).find((one) => owners.leaseOf(String(one))) as number
    return { owners, cache, rows, id, write: (key: number) => rows.update(key, async () => table.write(key)) }
  }
  const store = new MemoryCacheStore(cluster.clock, new MemoryBudget(2 ** 26))
  return { cluster, table, join, store, ...(await join(store)) }
}

it('an owner loads once for many readers, and answers from memory while a call for the key is running', async () => {
  const { table, owners, rows, cluster } = await setup()
  await Promise.all(range(100).map(() => rows.get(1)))
  void owners.run('1', new Gate().wait)
  const [one, other] = await Promise.all([rows.get(1), rows.get(1)])
  expect([table.loads, rows.stats.memoryHits]).toEqual([1, 2])
  expect(one).not.toBe(other)
  await cluster.advance(TTL_MS)
  await rows.get(1)
  expect(table.loads).toBe(2)
})

it('after a process is added between two updates, the previous owner reads the new value', async () => {
  const { join, rows, write, table } = await setup()
  for (const id of range(100)) await write(id)
  await rows.getMany(range(100))
  const added = await join()
  await added.write(added.id)
  expect(await versionOf(rows.get(added.id))).toBe(3)
  await added.write(added.id)
  expect([await versionOf(rows.get(added.id)), table.loads]).toEqual([4, 102])
})

it('a write in another process than the owner is refused before it starts', async () => {
  const { join, write, table, cluster } = await setup()
  const { id } = await join()
  await expect(cluster.advanceUntilSettled(write(id))).rejects.toMatchObject({
    code: 'NOT_OWNER',
    owner: { holder: expect.any(String) },
  })
  expect(table.read(id)?.version).toBe(1)
})

it('a running call finishes its writes while its partition moves, so that nobody repeats half of it', async () => {
  const { owners, write, cluster, table } = await setup()
  const gate = new Gate()
  const call = owners.run('1', async () => {
    await write(1)
    await gate.wait()
    return write(1)
  })
  await gate.reached
  const stopping = owners.stop()
  await cluster.advanceUntil(() => owners.owned.length === 0)
  gate.open()
  await cluster.advanceUntilSettled(Promise.all([call, stopping]))
  await expect(cluster.advanceUntilSettled(write(1))).rejects.toMatchObject({ code: 'NOT_OWNER' })
  expect(table.read(1)?.version).toBe(3)
})

it.each(['outside of run', 'in a transaction that outlasts its run'])(
  'a hung write %s blocks the move, is reported, and leaves no old value',
  async (where) => {
    const { join, owners, cache, rows, table, cluster } = await setup()
    const [id, other] = range(100).filter((one) => owners.partitionOf(one) === 1) as [number, number]
    const gate = new Gate()
    const commit = () => gate.wait().then(() => table.write(id))
    const writing =
      where === 'outside of run'
        ? rows.update(id, commit)
        : cache.transaction(() => owners.run(id, () => rows.update(id, async () => {})).then(commit))
    const added = await join()
    expect(cluster.events('move-blocked')).toMatchObject([{ key: 'rows#1' }])
    await cluster.advanceUntilSettled(rows.update(other, async () => table.write(other)))
    expect([await versionOf(added.rows.get(id)), await versionOf(rows.get(other))]).toEqual([1, 2])
    gate.open()
    await writing
    await cluster.advanceUntil(() => added.owners.leaseOf(id))
    expect(await versionOf(added.rows.get(id))).toBe(2)
  },
)

it('a write that a call starts during a move, and does not await, delays the move too', async () => {
  const { owners, rows, cluster } = await setup()
  const [call, write] = [new Gate(), new Gate()]
  void owners.run(1, () => call.wait().then(() => void rows.update(1, write.wait)))
  const stopping = owners.stop()
  await cluster.advanceUntil(() => owners.owned.length === 0)
  call.open()
  await cluster.advance(1_000)
  expect(await cluster.store.inspect(`rows#${owners.partitionOf(1)}`)).toMatchObject({ state: 'held' })
  write.open()
  await cluster.advanceUntilSettled(stopping)
})

it('a write that is refused for one of its keys does not block the move of the others', async () => {
  const { join, owners, rows, cluster, id } = await setup()
  const added = await join()
  const own = range(100).find((one) => owners.leaseOf(one)) ?? id
  await expect(cluster.advanceUntilSettled(rows.update([own, added.id], async () => {}))).rejects.toThrow('is owned by')
  await cluster.advanceUntilSettled(owners.stop())
})

it.each(['copies', 'running loads'])('a partition that comes back does not bring back its old %s', async (kind) => {
  const { join, rows, table, cluster, owners } = await setup()
  const gates = kind === 'copies' ? [] : range(100).map(() => table.holdNextLoad())
  const reading = rows.getMany(range(100))
  const added = await join()
  await added.write(added.id)
  await cluster.advanceUntilSettled(added.owners.stop())
  await cluster.advanceUntil(() => owners.owned.length === 2)
  const later = rows.get(added.id)
  await cluster.advance(1)
  for (const gate of gates) gate.open()
  await reading
  expect([await versionOf(later), await versionOf(rows.get(added.id))]).toEqual([2, 2])
})

it("an owner's load that a write has overtaken is neither awaited nor kept", async () => {
  const { rows, table, write } = await setup()
  const gate = table.holdNextLoad()
  const early = rows.get(1)
  await gate.reached
  await write(1)
  expect(await versionOf(rows.get(1))).toBe(2)
  gate.open()
  await early
  expect([await versionOf(rows.get(1)), rows.stats.discardedLoads]).toEqual([2, 1])
})

it.each(['update', 'invalidate'])(
  'an owner reads the database until the transaction around %s has ended',
  async (call) => {
    const { cache, rows, table } = await setup()
    await rows.get(1)
    const gate = new Gate()
    const writing = cache.transaction(async () => {
      await (call === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1))
      await gate.wait()
    })
    await gate.reached
    await rows.get(1)
    table.write(1)
    expect(await versionOf(rows.get(1))).toBe(2)
    gate.open()
    await writing
    await rows.get(1)
    await rows.get(1)
    expect(rows.stats.memoryHits).toBe(1)
  },
)

it('an owner sees the late commit of a write that has failed', async () => {
  const { rows, table, cluster } = await setup()
  await expect(rows.update(1, () => Promise.reject(new Error('connection lost')))).rejects.toThrow('lost')
  await rows.get(1)
  table.write(1)
  expect(await versionOf(rows.get(1))).toBe(2)
  await cluster.advance(31_000)
  await rows.get(1)
  await rows.get(1)
  expect(rows.stats.memoryHits).toBe(1)
})

it('the signal of a write aborts when the owner leaves', async () => {
  const { rows, owners, cluster } = await setup()
  const signal = await rows.update(range(10), async (context) => context.signal)
  expect(signal.aborted).toBe(false)
  await cluster.advanceUntilSettled(owners.stop())
  expect(signal.aborted).toBe(true)
})

it('invalidate, invalidateTag and clear reach the owner from another process', async () => {
  const { join, store, rows, cache, table, cluster } = await setup()
  const { id, rows: owned } = await join(store)
  for (const invalidate of [() => rows.invalidate(id), () => cache.invalidateTag('a'), () => rows.clear()]) {
    await owned.get(id)
    const { version } = table.write(id)
    await cluster.advanceUntilSettled(invalidate())
    expect(await versionOf(owned.get(id))).toBe(version)
  }
})

it('an idle owner that has missed a message does not use its copy a second later', async () => {
  const { store, rows, table, cluster } = await setup()
  vi.spyOn(store, 'subscribe').mockReturnValue(() => {})
  await rows.get(1)
  table.write(1)
  await openCache({ store, clock: cluster.clock }).namespace('rows').invalidate(1)
  await cluster.advance(1_000)
  expect(await versionOf(rows.get(1))).toBe(2)
})

it('owners refuses keys of several parts and options that contradict it', async () => {
  const { cache, owners } = await setup()
  expect(() => cache.namespace('a', { owners, consistency: 'eventual' })).toThrow('cannot be used with owners')
  expect(() => cache.namespace('a', { owners: {} as never })).toThrow('leases.partition')
  await expect(cache.namespace('a', { owners }).get({ id: 1 }, () => 1)).rejects.toThrow('string or a number')
})

it('an owner reads the database while the store is down', async () => {
  const { store, rows, table } = await setup()
  vi.spyOn(store, 'status').mockRejectedValue(new Error('refused'))
  await rows.get(1)
  table.write(1)
  expect(await versionOf(rows.get(1))).toBe(2)
})

it("during an outage an owner's loader can read another key, even one that waits for its turn", async () => {
  const { store, owners, cluster, table } = await setup()
  vi.spyOn(store, 'status').mockRejectedValue(new Error('refused'))
  const cache = openCache({ store, clock: cluster.clock, maxFallbackLoads: 1 })
  const rows = cache.namespace('rows', { owners, load: table.load })
  const reads = [rows.get(1, () => cluster.advance(1).then(() => rows.get(2))), rows.get(2)]
  expect(await Promise.all(reads)).toMatchObject([{ id: 2 }, { id: 2 }])
})

it('an owner returns a value that cannot be cached, and loads it again for the next read', async () => {
  const { cache, owners } = await setup()
  const value = { method() {} }
  const things = cache.namespace('things', { owners, load: () => value })
  expect([await things.get(1), await things.get(1), things.stats.loads]).toEqual([value, value, 2])
})
