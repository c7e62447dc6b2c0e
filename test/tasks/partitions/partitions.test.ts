// `leases.partition` in virtual time: rebalancing, failover, and `partitions.run`. A round trip takes 2 ms, and each
// process polls the plan (the assignment of partitions) every 2 s. By default, `settleMs` is 10 s and the TTL is 30 s.
import { beforeEach, expect, it } from 'vitest'
import { NotOwnerError, type PartitionLease, type PartitionOptions, type Partitions } from '../../../src/index.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
/** Gets an entry whenever a process starts the work of a partition: the time since its previous work ended. */
let moveGapsMs: number[]
let workEndMsByPartition: Map<number, number>
beforeEach(() => {
  cluster = new Cluster()
  moveGapsMs = []
  workEndMsByPartition = new Map()
})

async function startMember(options: Partial<PartitionOptions> = {}, node = cluster.start()) {
  const partitions = node.leases.partition('orders', { count: 64, ...options }, async (lease) => {
    moveGapsMs.push(cluster.time.nowMs - (workEndMsByPartition.get(lease.partition) ?? 0))
    await untilAborted(lease)
    workEndMsByPartition.set(lease.partition, cluster.time.nowMs)
  })
  await cluster.advance(370)
  return { ...node, partitions }
}

/** Waits long enough for a rebalancing. Returns the gaps of all moves since the previous call, and clears the list. */
async function settle() {
  await cluster.advance(20_000)
  return moveGapsMs.splice(0)
}

const ownedCounts = (...members: { partitions: Partitions }[]) =>
  members.map(({ partitions }) => partitions.owned.length)

it('a fifth process gets 12 of 64 partitions after settleMs, and each move takes under three round trips', async () => {
  const members = [await startMember(), await startMember(), await startMember(), await startMember()]
  await settle()

  members.push(await startMember())
  await cluster.advance(9_000)
  expect(ownedCounts(...members)).toEqual([16, 16, 16, 16, 0])

  const gapsMs = await settle()
  expect(ownedCounts(...members)).toEqual([13, 13, 13, 13, 12])
  expect(gapsMs).toHaveLength(12)
  expect(Math.max(...gapsMs)).toBeLessThan(6)
  expect(cluster.events('work-failed')).toEqual([])
})

it.each([
  // `stop` keeps serving each partition until its next owner is waiting for it.
  ['stop', 6],
  // `close` ends the work immediately, and the other processes notice that at their next poll.
  ['close', 2_020],
])('a rolling restart with %s moves each partition once, with gaps below %i ms', async (method, gapLimitMs) => {
  const oldMembers = [
    await startMember(),
    await startMember(),
    await startMember(),
    await startMember(),
    await startMember(),
  ]
  await settle()

  for (const oldMember of oldMembers) {
    await startMember()
    await cluster.advanceUntilSettled(method === 'stop' ? oldMember.partitions.stop() : oldMember.leases.close())
    await cluster.advance(3_000)
    expect(oldMember.process.keepsAlive).toBe(false)
  }

  const gapsMs = await settle()
  expect(gapsMs).toHaveLength(64)
  expect(Math.max(...gapsMs)).toBeLessThan(gapLimitMs)
  expect(cluster.events('work-failed')).toEqual([])
})

it('the last process releases its partitions without waiting for a next owner', async () => {
  const { partitions } = await startMember({ count: 1_000 })
  expect(partitions.owned).toHaveLength(1_000)

  await cluster.advanceUntilSettled(partitions[Symbol.asyncDispose]())

  expect(cluster.time.nowMs).toBeLessThan(700) // includes the 370 ms of `startMember`
  expect(cluster.events('released')).toHaveLength(1_001) // the partitions and the membership lease
})

it('a frozen process loses its partitions within TTL + 5 s, owns none when it resumes, and then rejoins', async () => {
  const frozen = await startMember()
  const other = await startMember()
  await settle()

  frozen.process.pause()
  await cluster.advanceUntil(() => moveGapsMs.length === 32, 35_000)

  frozen.process.resume()
  expect(ownedCounts(frozen, other)).toEqual([0, 64])

  await settle()
  expect(ownedCounts(frozen, other)).toEqual([32, 32])
})

it('if processes keep joining, a new process gets its share after six times settleMs', async () => {
  await startMember()
  const newcomer = await startMember()

  // For a minute, the member list is never stable for `settleMs`.
  for (let joins = 1; joins <= 10; joins++) {
    expect(ownedCounts(newcomer)).toEqual([0])
    await startMember()
    await cluster.advance(6_000)
  }

  expect(newcomer.partitions.owned.length).toBeGreaterThan(0)
})

it('a process whose prepare fails leaves its partitions to the others, and gets a share once it recovers', async () => {
  let isBroken = true
  const broken = await startMember({ prepare: () => isBroken && Promise.reject(new Error('no database')) })

  // As long as it is the only member, it does not leave the member list.
  await settle()
  expect(cluster.events('released').map(({ key }) => key)).not.toContain('orders#members')

  const healthy = await startMember()
  await cluster.advanceUntil(() => moveGapsMs.length === 64, 5_000)

  isBroken = false
  await settle()
  expect(ownedCounts(broken, healthy)).toEqual([32, 32])
})

it('a process with a different count reports it, and owns nothing until the last old call has ended', async () => {
  const oldMember = await startMember({ count: 1 })
  const newMember = await startMember({ count: 8 })
  await settle()
  expect(cluster.events('work-failed')).toMatchObject([{ key: 'orders', cause: { option: 'count' } }])

  const oldCall = oldMember.partitions.run('a', () => oldMember.process.wait(8_000))
  void oldMember.partitions.stop()
  await cluster.advanceUntilSettled(oldCall)
  expect(ownedCounts(newMember)).toEqual([0])

  await settle()
  expect(ownedCounts(newMember)).toEqual([8])
})

it('a process that was frozen while the count changed takes none of its old partitions back', async () => {
  const oldMember = await startMember()
  const newMember = await startMember({ count: 8 })

  // The freeze lasts 40 s in all, so the leases of the old process expire.
  oldMember.process.pause()
  await cluster.advance(20_000)
  await settle()
  oldMember.process.resume()

  expect(await settle()).toEqual([])
  expect(ownedCounts(oldMember, newMember)).toEqual([0, 8])
})

it.each([false, true])('all processes rejoin after their memberships are revoked with force: %s', async (force) => {
  const members = [await startMember(), await startMember()]
  await settle()

  await cluster.store.revoke('orders#members', { force })
  await cluster.advance(40_000)

  expect(ownedCounts(...members)).toEqual([32, 32])
})

it('run serializes the calls for one id, even after a call has thrown, and does not delay other ids', async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 1 })
  await cluster.advance(100)
  /** Takes 100 ms, and returns the time at which it ended. */
  const runSlowCall = (id: string) =>
    partitions.run(id, () => process.wait(100).then(() => Math.round(cluster.time.nowMs)))

  const failedCall = partitions.run('a', () => Promise.reject('broken')).catch(String)
  const [error, firstEndMs, secondEndMs, otherIdEndMs] = await cluster.advanceUntilSettled(
    Promise.all([failedCall, runSlowCall('a'), runSlowCall('a'), runSlowCall('b')]),
  )

  expect(error).toBe('broken')
  expect(firstEndMs).toBe(200)
  expect(secondEndMs).toBe(300)
  expect(otherIdEndMs).toBe(200)
})

it('in a move, running calls end first, then prepare runs, and only then the new owner accepts calls', async () => {
  const steps: string[] = []
  const oldOwner = await startMember({ count: 1 })
  const newNode = cluster.start()
  const newOwner = await startMember(
    { count: 1, prepare: () => steps.push('prepare') && newNode.process.wait(1_000) },
    newNode,
  )
  /** Returns 'served', the owner that the error names, or 'moving' if it names none. */
  const tryCall = ({ partitions }: typeof oldOwner) =>
    partitions.run('a', () => 'served').catch((error) => error.owner?.holder ?? 'moving')
  const callOldAndNewOwner = () => cluster.advanceUntilSettled(Promise.all([tryCall(oldOwner), tryCall(newOwner)]))

  // The move starts while a call of 6 s is running, and a second call is queued behind it.
  void oldOwner.partitions.run('a', () => oldOwner.process.wait(6_000).then(() => steps.push('call ended')))
  const queuedCall = tryCall(oldOwner)
  void oldOwner.partitions.stop()

  // After 5 s, the old owner still has the lease, but accepts no new calls.
  await cluster.advance(5_000)
  expect(await callOldAndNewOwner()).toEqual(['moving', oldOwner.name])

  // After 6.5 s, the new owner has the lease, and is in `prepare`.
  await cluster.advance(1_500)
  expect(steps).toEqual(['call ended', 'prepare'])
  expect(await queuedCall).not.toBe('served')
  expect(await callOldAndNewOwner()).toEqual([newOwner.name, 'moving'])
  expect(newOwner.partitions.leaseOf('a')).toBeUndefined()

  // After 7.5 s, the move is complete.
  await cluster.advance(1_000)
  expect(await callOldAndNewOwner()).toEqual([newOwner.name, 'served'])
  expect(newOwner.partitions.leaseOf('a')).toMatchObject({ key: 'orders#0', partition: 0 })
})

it("NotOwnerError has the owner's meta, and a hundred of these errors cost one request", async () => {
  await startMember({ count: 1, meta: { url: 'http://a' } })
  const { partitions, network } = await startMember({ count: 1 })
  const requestsBefore = network.calls.length

  for (let i = 0; i < 100; i++) {
    const error = await cluster.advanceUntilSettled(partitions.run('a', () => {}).catch((error) => error))
    expect(error).toBeInstanceOf(NotOwnerError)
    expect(error).toMatchObject({ code: 'NOT_OWNER', partition: 0, owner: { meta: { url: 'http://a' } } })
  }

  expect(network.calls.length - requestsBefore).toBe(1)
})

it("if the lease is lost during a call, run rejects, and the error's outcome has the call's result", async () => {
  const { partitions, process, network } = await startMember({ count: 1 })
  network.always('renew', { dropBefore: 'error' })

  // The call outlasts the lease's deadline, which is a safety margin before the end of the TTL.
  const call = partitions.run('a', () => process.wait(28_000).then(() => 'old value'))

  await expect(cluster.advanceUntilSettled(call)).rejects.toMatchObject({
    code: 'LEASE_LOST',
    outcome: { value: 'old value' },
  })
})

it.each([
  { count: 0 },
  { count: 1_025 }, // one more than the maximum
  { count: '8' },
  { count: undefined },
  { prepare: 1 },
  { settleMs: -1 },
  { forceMoves: 1 },
  { limit: 2 },
])('partition rejects the option %o', async (options) => {
  await expect(startMember(options as never)).rejects.toMatchObject({ option: Object.keys(options)[0] })
})

it('run rejects work that is not a function', async () => {
  const { partitions } = await startMember({ count: 1 })

  const call = partitions.run('a', undefined as never)

  await expect(cluster.advanceUntilSettled(call)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option: 'work' })
})

it('partitionOf rejects a fractional id, and partition rejects a store without semaphores', async () => {
  const { partitions } = await startMember()
  expect(() => partitions.partitionOf(4.2)).toThrow('id must be a string')

  const store = { ...cluster.store, capabilities: { ...cluster.store.capabilities, limit: false } }
  await expect(startMember({}, cluster.start({ store }))).rejects.toThrow('use Postgres')
})

it.each<[string, (lease: PartitionLease) => unknown, number]>([
  ['release', (lease) => lease.release(), 1],
  ['asyncDispose', (lease) => lease[Symbol.asyncDispose](), 1],
  ['detach', (lease) => expect(lease.detach()).toEqual(lease.grant), 0],
])('the work of a partition can renew its lease, and end it with %s', async (_, endLease, releaseCount) => {
  const { leases } = cluster.start()
  const lease = await cluster.advanceUntilSettled(
    new Promise<PartitionLease>((resolve) =>
      leases.partition('orders', { count: 1 }, (partitionLease) => {
        resolve(partitionLease)
        return untilAborted(partitionLease)
      }),
    ),
  )

  await cluster.advance(1_000)
  const remainingBeforeMs = lease.remainingMs
  await cluster.advanceUntilSettled(lease.renew())
  expect(lease.remainingMs).toBeGreaterThan(remainingBeforeMs + 900)

  await cluster.advanceUntilSettled(Promise.resolve(endLease(lease)))
  expect(lease.held).toBe(false)
  expect(lease.signal.aborted).toBe(true)
  expect(cluster.events('released').filter(({ key }) => key === lease.key)).toHaveLength(releaseCount)
})

it('stop ends the work of all partitions and resolves, although the plan cannot be read', async () => {
  const { partitions, network } = await startMember({ count: 4 })
  await settle()
  network.always('inspect', { dropBefore: 'error' })

  await cluster.advanceUntilSettled(partitions.stop())

  expect(partitions.owned).toEqual([])
  expect(workEndMsByPartition.size).toBe(4)
})
