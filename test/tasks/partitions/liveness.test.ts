// @module-tag isolated
// Partitions keep being served although a process is in a crash loop, the store is slow, or calls of `run` hang.
//
// The tests run in virtual time. Their deadlines follow from the defaults: the TTL is 30 s, leases are renewed every
// 15 s, members poll the plan every 2 s, and `settleMs` and `drainMs` are 10 s. When a second member joins a group with
// two partitions, partition 1 moves to it.
import { beforeEach, expect, it } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import type { PartitionOptions, Partitions } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

function startMember(options: Partial<PartitionOptions> = {}, node = cluster.start()) {
  return { ...node, partitions: node.leases.partition('orders', { count: 2, ...options }) }
}

/** Returns at least two ids that belong to the partition. */
const idsInPartition = (partitions: Partitions, partition: number) =>
  [...'abcdefghijklmnop'].filter((id) => partitions.partitionOf(id) === partition) as [string, string]

/**
 * Waits until the member owns both partitions. Then starts a call for the first id of each, which ignores its signal
 * and hangs until `endCalls`. `results` resolves to 'ok' or the error code for each call.
 */
async function startHungCalls(partitions: Partitions) {
  await cluster.advanceUntil(() => partitions.owned.length === 2)

  let endCalls = (): void => {}
  const ended = new Promise<void>((resolve) => (endCalls = resolve))
  const calls = [0, 1].map((partition) => partitions.run(idsInPartition(partitions, partition)[0], () => ended))
  return { endCalls, results: Promise.all(calls.map((call) => call.then(() => 'ok').catch(({ code }) => code))) }
}

it.each([
  [500, 60_000],
  [5_000, 60_000],
  [500, 0],
])(
  'if a member crashes %i ms after each start, at least 13 of 16 partitions are served on average (head start: %i ms)',
  async (lifetimeMs, headStartMs) => {
    // Without a head start, the healthy member joins only after the other one has crashed five times.
    let healthy = headStartMs > 0 ? startMember({ count: 16 }) : undefined
    await cluster.advance(headStartMs)

    // The crashing member restarts every 6.3 s. The served partitions are counted every 100 ms.
    const servedCounts: number[] = []
    for (let restart = 0; restart < 50; restart++) {
      const crashing = startMember({ count: 16 })
      if (restart === 5) healthy ??= startMember({ count: 16 })
      for (let elapsedMs = 0; elapsedMs < 6_300; elapsedMs += 100) {
        if (elapsedMs === lifetimeMs) crashing.process.crash()
        await cluster.advance(100)
        const servedByCrashing = elapsedMs < lifetimeMs ? crashing.partitions.owned.length : 0
        servedCounts.push((healthy?.partitions.owned.length ?? 0) + servedByCrashing)
      }
    }

    const secondHalf = servedCounts.slice(servedCounts.length / 2)
    const averageServed = secondHalf.reduce((sum, count) => sum + count) / secondHalf.length
    expect(averageServed).toBeGreaterThanOrEqual(13)
  },
)

it.each([
  [500, undefined],
  [1_900, 'DRAIN_TIMEOUT'],
])('if each store call takes %i ms, stop hands the partitions over (error: %s)', async (callMs, expectedCode) => {
  const faults = () => ({ delayBeforeMs: callMs / 2, delayAfterMs: callMs / 2 })
  const leaving = startMember({}, cluster.start({ faults }))
  const staying = startMember({}, cluster.start({ faults }))
  await cluster.advanceUntil(() => leaving.partitions.owned.length === 1 && staying.partitions.owned.length === 1)

  const errorCode = await cluster.advanceUntilSettled(leaving.partitions.stop().catch(({ code }) => code))

  expect(errorCode).toBe(expectedCode)
  // This deadline is shorter than the TTL, so the lease was released and did not just expire.
  await cluster.advanceUntil(() => staying.partitions.owned.length === 2, 10_000)
})

it('an owner keeps its partitions if a new member crashes before it waits for one', async () => {
  const owner = startMember()
  await cluster.advance(5_000)

  const newcomer = startMember()
  await cluster.advance(100)
  newcomer.process.crash()
  await cluster.advance(60_000)

  expect(owner.partitions.owned).toEqual([0, 1])
  expect(cluster.events('released')).toEqual([])
})

it('the previous owner takes a partition back if a long-standing member gets it and then leaves it free', async () => {
  // For two TTLs, the oldest member watches a new member's partitions anyway. `settleMs` delays the move beyond that.
  const owner = startMember({ settleMs: 70_000 })
  await cluster.advance(100)

  // The next owner fails to prepare the partition and releases it. It cannot acquire it again, but remains a member.
  const nextOwner = cluster.start()
  const prepare = (): never => {
    nextOwner.network.hang('acquire')
    nextOwner.network.hang('inspect')
    throw new Error('broken')
  }
  startMember({ settleMs: 70_000, prepare }, nextOwner)
  await cluster.advanceUntil(() => owner.partitions.owned.length === 1)

  await cluster.advanceUntil(() => owner.partitions.owned.length === 2, 10_000)
  expect((await cluster.store.inspect('orders#members'))?.holders).toHaveLength(2)
})

it('a hung call blocks a move with a warning, other ids are still served, and the move follows when it ends', async () => {
  const warnings = captureWarnings()
  const prepared: number[] = []
  const owner = startMember({ prepare: ({ partition }) => prepared.push(partition) }, cluster.start())
  const { endCalls, results } = await startHungCalls(owner.partitions)

  // The move is cancelled after `drainMs`, and the owner prepares partition 1 again for a new term.
  const newcomer = startMember()
  await cluster.advance(40_000)
  expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_MOVE_BLOCKED: .*"orders#1" from moving for 10 s/)])
  expect(owner.partitions.owned).toEqual([0, 1])
  expect(newcomer.partitions.owned).toEqual([])
  expect(prepared).toEqual([0, 1, 1])

  const [, otherId] = idsInPartition(owner.partitions, 1)
  expect(await cluster.advanceUntilSettled(owner.partitions.run(otherId, () => 'served'))).toBe('served')

  // The warning is repeated every minute, but the move is not tried again while the call hangs.
  await cluster.advance(120_000)
  expect(warnings).toHaveLength(3)
  expect(prepared).toHaveLength(3)

  endCalls()
  expect(await cluster.advanceUntilSettled(results)).toEqual(['ok', 'ok'])
  await cluster.advanceUntil(() => newcomer.partitions.owned.length === 1, 2_100) // at the next poll
})

it('a call that ends when its signal aborts does not block a move', async () => {
  const owner = startMember()
  await cluster.advanceUntil(() => owner.partitions.owned.length === 2)
  const call = owner.partitions.run(idsInPartition(owner.partitions, 1)[0], untilAborted)

  // The deadline allows for `settleMs` and a few polls, but not for `drainMs` as well.
  const newcomer = startMember()
  await cluster.advanceUntil(() => newcomer.partitions.owned.length === 1, 17_000)
  await cluster.advanceUntilSettled(call)

  expect(cluster.events('move-blocked')).toEqual([])
  expect(cluster.events('work-failed')).toEqual([])
})

it('with forceMoves, the next owner takes over after drainMs, and the hung call fails', async () => {
  const owner = startMember({ forceMoves: true })
  const { endCalls, results } = await startHungCalls(owner.partitions)

  const newcomer = startMember()
  const moveMs = await cluster.advanceUntil(() => newcomer.partitions.owned.length === 1, 27_000)
  expect(moveMs).toBeGreaterThan(20_000) // settleMs + drainMs
  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'orders#1' }])

  endCalls()
  expect(await cluster.advanceUntilSettled(results)).toEqual(['ok', 'LEASE_LOST'])
})

it('a call that blocks its id for a minute causes a warning, but a long queue of shorter calls does not', async () => {
  const warnings = captureWarnings()
  const { partitions, process } = startMember({}, cluster.start())
  await cluster.advanceUntil(() => partitions.owned.length === 2)

  // The third call waits for 70 s, but behind two different calls.
  await cluster.advanceUntilSettled(Promise.all([1, 2, 3].map(() => partitions.run('a', () => process.wait(35_000)))))
  expect(warnings).toEqual([])

  // After a second, a hung call blocks 'a'. A nested call deadlocks 'b' immediately, so its warning comes first.
  void partitions.run('a', () => process.wait(1_000))
  void partitions.run('a', () => new Promise(() => {}))
  void partitions.run('a', () => {})
  void partitions.run('b', () => partitions.run('b', () => {}))
  await cluster.advance(62_000)
  expect(warnings).toEqual([
    expect.stringMatching(/^HOLDFAST_CALL_BLOCKED: .*"b" in the partition "orders#\d".* never nest/),
    expect.stringMatching(/^HOLDFAST_CALL_BLOCKED: .*"a" in the partition/),
  ])
})

it('a forced move rejects a call queued behind a hung one, and the id is served when the partition returns', async () => {
  const { partitions } = startMember({ forceMoves: true })
  await startHungCalls(partitions)
  const [hungId] = idsInPartition(partitions, 1)
  const queuedCall = partitions.run(hungId, () => 'served').catch(({ code }) => code)

  const newcomer = startMember()
  expect(await cluster.advanceUntilSettled(queuedCall)).toBe('NOT_OWNER')

  await cluster.advanceUntilSettled(newcomer.partitions.stop())
  await cluster.advanceUntil(() => partitions.owned.length === 2)
  expect(await cluster.advanceUntilSettled(partitions.run(hungId, () => 'served'))).toBe('served')
})

// With `maxHoldMs` or after a revoke, a hung call is abandoned after `drainMs`. Otherwise it keeps blocking its id.
it.each([
  [{ maxHoldMs: 100_000 }, 'withdrawn', ['served']],
  [{}, 'revoked', ['served']],
  [{}, 'withdrawn', []],
])(
  'with %j, after the lease of a hung call is %s, the next call for its id gives %j',
  async (options, loss, expected) => {
    const { partitions } = startMember(options)
    await startHungCalls(partitions)
    const [hungId] = idsInPartition(partitions, 1)

    // The member notices the loss at its next renewal, and then acquires the partition again.
    if (loss === 'revoked') await cluster.store.revoke('orders#1', { force: true })
    else await cluster.store.withdraw('orders#1', partitions.leaseOf(hungId)?.grant.claim ?? '')
    await cluster.advanceUntil(() => partitions.owned.length === 1, 16_000)
    await cluster.advanceUntil(() => partitions.owned.length === 2, 31_000)

    const results: string[] = []
    void partitions.run(hungId, () => results.push('served'))
    await cluster.advance(1_000)
    expect(results).toEqual([])

    await cluster.advance(15_000)
    expect(results).toEqual(expected)
  },
)

it('a partition whose lease was lost is served again, although a call still hangs', async () => {
  const { partitions } = startMember()
  await startHungCalls(partitions)

  await cluster.store.revoke('orders#1', { force: true })

  // The member notices the loss at its next renewal, and then acquires the partition again.
  await cluster.advanceUntil(() => partitions.owned.length === 1, 16_000)
  await cluster.advanceUntil(() => partitions.owned.length === 2, 31_000)
})

it('a partition whose work has thrown is served again, although a call still hangs', async () => {
  const { leases, process } = cluster.start()
  let workStarts = 0
  const partitions = leases.partition('orders', { count: 2 }, (lease) =>
    ++workStarts === 1 ? process.wait(5_000).then(() => Promise.reject(new Error('broken'))) : untilAborted(lease),
  )
  await startHungCalls(partitions)

  await cluster.advance(16_000) // the failure after 5 s, and then drainMs

  expect(partitions.owned).toEqual([0, 1])
  expect(cluster.events('work-failed')).toHaveLength(1)
})

it('work that ignores its signal during a move is reported as overdue, even while a call is running', async () => {
  const partitions = cluster.start().leases.partition('orders', { count: 2 }, () => new Promise(() => {}))
  await startHungCalls(partitions)

  startMember()
  await cluster.advance(45_000)

  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'orders#1' }])
})

it('after a blocked move, a cache with owners accepts writes and serves reads from memory', async () => {
  const { partitions, process } = startMember()
  let databaseValue = 1
  const carts = createCache({ clock: process.clock }).namespace('carts', {
    owners: partitions,
    load: (_: string) => databaseValue,
  })
  await startHungCalls(partitions)
  startMember()
  await cluster.advanceUntil(() => cluster.events('move-blocked').length > 0)
  await cluster.advance(100)

  const [, otherId] = idsInPartition(partitions, 1)
  await cluster.advanceUntilSettled(partitions.run(otherId, () => carts.update(otherId, async () => databaseValue++)))

  expect(await cluster.advanceUntilSettled(carts.get(otherId))).toBe(2)
  expect(await cluster.advanceUntilSettled(carts.get(otherId))).toBe(2)
  expect(carts.stats.memoryHits).toBe(1)
})

it('acquiring the key of a partition or a schedule fails with an error that names the task, in any process', async () => {
  const { leases } = startMember()
  const otherClient = cluster.start().leases
  leases.schedule('report', 3_600_000, () => {})
  // These ordinary locks only look like the keys of tasks. With two partitions, there is no partition 2.
  const lookalikeKeys = ['orders#2', 'user#1', 'user#last']
  for (const key of lookalikeKeys) await cluster.advanceUntilSettled(leases.acquire(key))
  await cluster.advance(20_000)

  const acquireError = (key: string, client = otherClient) =>
    cluster.advanceUntilSettled(client.acquire(key, { waitMs: 0 }).catch(String))

  for (const client of [leases, otherClient])
    expect(await acquireError('orders#1', client)).toMatch(
      /This key belongs to the partitions "orders": give your lock/,
    )
  expect(await acquireError('report#last')).toMatch('This key belongs to the schedule "report"')
  for (const key of lookalikeKeys)
    expect(await acquireError(key)).toMatch(/unless renewed\. Try again later.*longer wait$/)
})

it("a member can own 1,024 partitions, and the ids 7 and '7' share a partition and a queue", async () => {
  const { partitions } = startMember({ count: 1_024 })
  await cluster.advanceUntil(() => partitions.owned.length === 1_024)
  expect(partitions.partitionOf(7)).toBe(partitions.partitionOf('7'))

  const finishOrder: string[] = []
  const slowCall = partitions.run(7, () =>
    cluster
      .start()
      .process.wait(100)
      .then(() => finishOrder.push('first')),
  )
  const fastCall = partitions.run('7', () => finishOrder.push('second'))
  await cluster.advanceUntilSettled(Promise.all([slowCall, fastCall]))
  expect(finishOrder).toEqual(['first', 'second'])
})
