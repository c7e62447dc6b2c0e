// With the `owners` option, only the process that holds a key's partition may write the key, and it serves reads from
// copies in its memory. These tests move partitions between simulated processes, and check that no copy goes stale.
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { Cluster } from '../../tasks/cluster.js'
import { Gate } from '../gate.js'
import { openCache, range, Table, versionOf } from '../helpers.js'

const TTL_MS = 300_000

/** Starts the first process, which owns both partitions until `addProcess` starts a second one. */
async function setUp() {
  const cluster = new Cluster()
  const table = new Table()

  /** A process without a store sends no invalidation to the others, so only the leases keep the copies fresh. */
  async function addProcess(store?: MemoryCacheStore) {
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
    await cluster.advance(20_000) // lets the process acquire its share of the partitions

    const ownedId = range(100).find((id) => owners.leaseOf(String(id))) as number
    const write = (id: number) => rows.update(id, async () => table.write(id))
    return { owners, cache, rows, ownedId, write }
  }

  const store = new MemoryCacheStore(cluster.clock, new MemoryBudget(2 ** 26))
  return { cluster, table, addProcess, store, ...(await addProcess(store)) }
}

it('an owner loads a key once per TTL, and serves it from memory even while owners.run is busy with it', async () => {
  const { table, owners, rows, cluster } = await setUp()
  await Promise.all(range(100).map(() => rows.get(1)))

  void owners.run('1', new Gate().wait)
  const [firstRow, secondRow] = await Promise.all([rows.get(1), rows.get(1)])
  expect(table.loads).toBe(1)
  expect(rows.stats.memoryHits).toBe(2)
  expect(firstRow).not.toBe(secondRow) // each reader gets its own object

  await cluster.advance(TTL_MS)
  await rows.get(1)
  expect(table.loads).toBe(2)
})

it('after a key has moved to a new process, its previous owner reads each new value from the database', async () => {
  const { addProcess, rows, write, table } = await setUp()
  for (const id of range(100)) await write(id)
  await rows.getMany(range(100))
  const newOwner = await addProcess()

  await newOwner.write(newOwner.ownedId)
  expect(await versionOf(rows.get(newOwner.ownedId))).toBe(3)

  await newOwner.write(newOwner.ownedId)
  expect(await versionOf(rows.get(newOwner.ownedId))).toBe(4)
  expect(table.loads).toBe(102)
})

it('a write of a key that another process owns is rejected with NOT_OWNER before it starts', async () => {
  const { addProcess, write, table, cluster } = await setUp()
  const { ownedId: foreignId } = await addProcess()

  await expect(cluster.advanceUntilSettled(write(foreignId))).rejects.toMatchObject({
    code: 'NOT_OWNER',
    owner: { holder: expect.any(String) },
  })
  expect(table.read(foreignId)?.version).toBe(1)
})

// Otherwise the caller would retry the call on the new owner, and repeat its first write.
it('a call of owners.run can finish its writes while its partition is being given up', async () => {
  const { owners, write, cluster, table } = await setUp()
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

it.each(['outside of owners.run', 'in a transaction that outlasts owners.run'])(
  "a hung write %s blocks its partition's move, is reported, and leaves no stale value",
  async (situation) => {
    const { addProcess, owners, cache, rows, table, cluster } = await setUp()
    // Partition 1 is the one that moves to the second process.
    const [hungId, otherId] = range(100).filter((id) => owners.partitionOf(id) === 1) as [number, number]
    const gate = new Gate()
    const commit = () => gate.wait().then(() => table.write(hungId))
    const writing =
      situation === 'outside of owners.run'
        ? rows.update(hungId, commit)
        : cache.transaction(() => owners.run(hungId, () => rows.update(hungId, async () => {})).then(commit))

    const newOwner = await addProcess()
    expect(cluster.events('move-blocked')).toMatchObject([{ key: 'rows#1' }])

    // While the move is blocked, the first process can still write the partition, and the second reads the old row.
    await cluster.advanceUntilSettled(rows.update(otherId, async () => table.write(otherId)))
    expect(await versionOf(newOwner.rows.get(hungId))).toBe(1)
    expect(await versionOf(rows.get(otherId))).toBe(2)

    gate.open()
    await writing
    await cluster.advanceUntil(() => newOwner.owners.leaseOf(hungId))
    expect(await versionOf(newOwner.rows.get(hungId))).toBe(2)
  },
)

it('a write that owners.run starts during a move, and does not await, also delays the move', async () => {
  const { owners, rows, cluster } = await setUp()
  const callGate = new Gate()
  const writeGate = new Gate()
  void owners.run(1, () => callGate.wait().then(() => void rows.update(1, writeGate.wait)))
  const stopping = owners.stop()
  await cluster.advanceUntil(() => owners.owned.length === 0)

  callGate.open()
  await cluster.advance(1_000)
  expect(await cluster.store.inspect(`rows#${owners.partitionOf(1)}`)).toMatchObject({ state: 'held' })

  writeGate.open()
  await cluster.advanceUntilSettled(stopping)
})

it('a write that is rejected for one of its keys does not block the move of its other keys', async () => {
  const { addProcess, owners, rows, cluster, ownedId } = await setUp()
  const otherOwner = await addProcess()
  const stillOwnedId = range(100).find((id) => owners.leaseOf(id)) ?? ownedId

  const writing = rows.update([stillOwnedId, otherOwner.ownedId], async () => {})
  await expect(cluster.advanceUntilSettled(writing)).rejects.toThrow('is owned by')

  await cluster.advanceUntilSettled(owners.stop()) // throws if the partition is never released
})

it.each(['copies', 'running loads'])('an owner that regains a partition does not use its earlier %s', async (kind) => {
  const { addProcess, rows, table, cluster, owners } = await setUp()
  const loadGates = kind === 'copies' ? [] : range(100).map(() => table.holdNextLoad())
  const earlyReads = rows.getMany(range(100))

  // A second process takes a partition, writes one of its keys, and leaves again.
  const interimOwner = await addProcess()
  const changedId = interimOwner.ownedId
  await interimOwner.write(changedId)
  await cluster.advanceUntilSettled(interimOwner.owners.stop())
  await cluster.advanceUntil(() => owners.owned.length === 2)

  // This read begins before the held loads finish with the old rows.
  const laterRead = rows.get(changedId)
  await cluster.advance(1)
  for (const gate of loadGates) gate.open()
  await earlyReads

  expect(await versionOf(laterRead)).toBe(2)
  expect(await versionOf(rows.get(changedId))).toBe(2)
})

it('an owner neither waits for nor caches a load that began before a write', async () => {
  const { rows, table, write } = await setUp()
  const gate = table.holdNextLoad()
  const earlyRead = rows.get(1)
  await gate.reached

  await write(1)
  expect(await versionOf(rows.get(1))).toBe(2)

  gate.open()
  await earlyRead
  expect(await versionOf(rows.get(1))).toBe(2)
  expect(rows.stats.discardedLoads).toBe(1)
})

it.each(['update', 'invalidate'])(
  'an owner reads a key from the database until the transaction around its %s has ended',
  async (method) => {
    const { cache, rows, table } = await setUp()
    await rows.get(1)
    const gate = new Gate()
    const writing = cache.transaction(async () => {
      await (method === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1))
      await gate.wait()
    })
    await gate.reached

    // The database commits before this process learns of it, so the read before the commit must leave no copy.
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

it('an owner sees a write that commits after it has thrown, and caches the key again after 30 s', async () => {
  const { rows, table, cluster } = await setUp()
  await expect(rows.update(1, () => Promise.reject(new Error('connection lost')))).rejects.toThrow('lost')

  await rows.get(1)
  table.write(1)
  expect(await versionOf(rows.get(1))).toBe(2)

  await cluster.advance(31_000)
  await rows.get(1)
  await rows.get(1)
  expect(rows.stats.memoryHits).toBe(1)
})

it('the signal of a write aborts when the owner gives up its partitions', async () => {
  const { rows, owners, cluster } = await setUp()
  const signal = await rows.update(range(10), async (context) => context.signal)
  expect(signal.aborted).toBe(false)

  await cluster.advanceUntilSettled(owners.stop())

  expect(signal.aborted).toBe(true)
})

it('invalidate, invalidateTag and clear reach the owner from another process that shares its store', async () => {
  const { addProcess, store, rows, cache, table, cluster } = await setUp()
  const { ownedId: id, rows: ownerRows } = await addProcess(store)

  for (const invalidate of [() => rows.invalidate(id), () => cache.invalidateTag('a'), () => rows.clear()]) {
    await ownerRows.get(id)
    const { version } = table.write(id)
    await cluster.advanceUntilSettled(invalidate())
    expect(await versionOf(ownerRows.get(id))).toBe(version)
  }
})

it('an idle owner that has missed an invalidation message does not use its copy a second later', async () => {
  const { store, rows, table, cluster } = await setUp()
  vi.spyOn(store, 'subscribe').mockReturnValue(() => {}) // the owner subscribes at its first read
  await rows.get(1)

  table.write(1)
  await openCache({ store, clock: cluster.clock }).namespace('rows').invalidate(1)
  await cluster.advance(1_000)

  expect(await versionOf(rows.get(1))).toBe(2)
})

it('a namespace rejects owners with eventual consistency, an invalid owners option, and an object key', async () => {
  const { cache, owners } = await setUp()

  expect(() => cache.namespace('a', { owners, consistency: 'eventual' })).toThrow('cannot be used with owners')
  expect(() => cache.namespace('a', { owners: {} as never })).toThrow('leases.partition')
  await expect(cache.namespace('a', { owners }).get({ id: 1 }, () => 1)).rejects.toThrow('string or a number')
})

it('an owner reads the database while the store is down', async () => {
  const { store, rows, table } = await setUp()
  vi.spyOn(store, 'status').mockRejectedValue(new Error('refused'))

  await rows.get(1)
  table.write(1)

  expect(await versionOf(rows.get(1))).toBe(2)
})

it("during an outage, an owner's loader that holds the only slot can read a key whose load is queued", async () => {
  const { store, owners, cluster, table } = await setUp()
  vi.spyOn(store, 'status').mockRejectedValue(new Error('refused'))
  const cache = openCache({ store, clock: cluster.clock, maxFallbackLoads: 1 })
  const rows = cache.namespace('rows', { owners, load: table.load })

  // The loader of key 1 waits for 1 ms, so that the load of key 2 is queued first.
  const reads = [rows.get(1, () => cluster.advance(1).then(() => rows.get(2))), rows.get(2)]

  expect(await Promise.all(reads)).toMatchObject([{ id: 2 }, { id: 2 }])
})

it('an owner returns a value that cannot be cached, and loads it again for the next read', async () => {
  const { cache, owners } = await setUp()
  const uncacheable = { method() {} }
  const things = cache.namespace('things', { owners, load: () => uncacheable })

  expect(await things.get(1)).toEqual(uncacheable)
  expect(await things.get(1)).toEqual(uncacheable)
  expect(things.stats.loads).toBe(2)
})
