// Partitions stay served beside a process in a crash loop, and beside calls that hang. In virtual time.
import { beforeEach, expect, it } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import type { PartitionOptions, Partitions } from '../../../src/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

function join(options: Partial<PartitionOptions> = {}, node = cluster.start()) {
  return { ...node, partitions: node.leases.partition('orders', { count: 2, ...options }) }
}

/** Two ids of each partition. */
const idsOf = (partitions: Partitions, partition: number) =>
  [...'abcdefghijklmnop'].filter((id) => partitions.partitionOf(id) === partition) as [string, string]

/** Starts a call in each partition that ignores its signal. Returns the function that ends them, and their results. */
async function hang(partitions: Partitions) {
  await cluster.advanceUntil(() => partitions.owned.length === 2)
  let end = (): void => {}
  const ended = new Promise<void>((resolve) => (end = resolve))
  const calls = [0, 1].map((partition) => partitions.run(idsOf(partitions, partition)[0], () => ended))
  return { end, results: Promise.all(calls.map((call) => call.then(() => 'ok').catch(({ code }) => code))) }
}

it.each([
  [500, 60_000],
  [5_000, 60_000],
  [500, 0],
])(
  'beside a process that lives for %i ms, after a head start of %i ms, 13 of 16 partitions are served',
  async (lifeMs, headStartMs) => {
    let healthy = headStartMs > 0 ? join({ count: 16 }) : undefined
    await cluster.advance(headStartMs)
    const served: number[] = []
    for (let restart = 0; restart < 50; restart++) {
      const sick = join({ count: 16 })
      if (restart === 5) healthy ??= join({ count: 16 })
      for (let ms = 0; ms < 6_300; ms += 100) {
        if (ms === lifeMs) sick.process.crash()
        await cluster.advance(100)
        served.push((healthy?.partitions.owned.length ?? 0) + (ms < lifeMs ? sick.partitions.owned.length : 0))
      }
    }
    const secondHalf = served.slice(served.length / 2)
    expect(secondHalf.reduce((sum, one) => sum + one) / secondHalf.length).toBeGreaterThanOrEqual(13)
  },
)

it.each([
  [500, undefined],
  [1_900, 'DRAIN_TIMEOUT'],
])('if each store call takes %i ms, stop hands the partitions over, and its error is %s', async (callMs, expected) => {
  const faults = () => ({ delayBeforeMs: callMs / 2, delayAfterMs: callMs / 2 })
  const [leaving, staying] = [join({}, cluster.start({ faults })), join({}, cluster.start({ faults }))]
  await cluster.advanceUntil(() => leaving.partitions.owned.length === 1 && staying.partitions.owned.length === 1)
  expect(await cluster.advanceUntilSettled(leaving.partitions.stop().catch(({ code }) => code))).toBe(expected)
  // This is less than the ttl, so the lease was released.
  await cluster.advanceUntil(() => staying.partitions.owned.length === 2, 10_000)
})

it('an owner keeps a partition for which the planned owner does not wait', async () => {
  const owner = join()
  await cluster.advance(5_000)
  const dead = join()
  await cluster.advance(100)
  dead.process.crash()
  await cluster.advance(60_000)
  expect([owner.partitions.owned, cluster.events('released')]).toEqual([[0, 1], []])
})

it('the last owner takes a partition back if its next owner, a member of long standing, leaves it free', async () => {
  const owner = join({ settleMs: 70_000 })
  await cluster.advance(100)
  const node = cluster.start()
  const prepare = (): never => {
    node.network.hang('acquire')
    node.network.hang('inspect')
    throw new Error('broken')
  }
  join({ settleMs: 70_000, prepare }, node)
  await cluster.advanceUntil(() => owner.partitions.owned.length === 1)
  await cluster.advanceUntil(() => owner.partitions.owned.length === 2, 10_000)
  expect((await cluster.store.inspect('orders#members'))?.holders).toHaveLength(2)
})

it('a call that blocks a move is printed, the other ids are served, and the move follows when it ends', async () => {
  const printed = captureWarnings()
  const prepared: number[] = []
  const old = join({ prepare: ({ partition }) => prepared.push(partition) }, cluster.start({ onEvent: undefined }))
  const { end, results } = await hang(old.partitions)
  const young = join()
  await cluster.advance(40_000)
  expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_MOVE_BLOCKED: .*"orders#1" from moving for 10 s/)])
  expect([old.partitions.owned, young.partitions.owned, prepared]).toEqual([[0, 1], [], [0, 1, 1]])
  expect(await cluster.advanceUntilSettled(old.partitions.run(idsOf(old.partitions, 1)[1], () => 'served'))).toBe(
    'served',
  )
  await cluster.advance(120_000)
  expect([printed.length, prepared.length]).toEqual([3, 3])
  end()
  expect(await cluster.advanceUntilSettled(results)).toEqual(['ok', 'ok'])
  await cluster.advanceUntil(() => young.partitions.owned.length === 1, 2_100)
})

it('a call that ends when its signal aborts does not block a move', async () => {
  const old = join()
  await cluster.advanceUntil(() => old.partitions.owned.length === 2)
  const call = old.partitions.run(idsOf(old.partitions, 1)[0], untilAborted)
  const young = join()
  await cluster.advanceUntil(() => young.partitions.owned.length === 1, 17_000)
  await cluster.advanceUntilSettled(call)
  expect([cluster.events('move-blocked'), cluster.events('work-failed')]).toEqual([[], []])
})

it('with forceMoves, the next owner takes over after drainMs, and the hung call fails', async () => {
  const old = join({ forceMoves: true })
  const { end, results } = await hang(old.partitions)
  const young = join()
  expect(await cluster.advanceUntil(() => young.partitions.owned.length === 1, 27_000)).toBeGreaterThan(20_000)
  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'orders#1' }])
  end()
  expect(await cluster.advanceUntilSettled(results)).toEqual(['ok', 'LEASE_LOST'])
})

it('a call that keeps the next one for its id waiting is printed, but a long queue of short calls is not', async () => {
  const printed = captureWarnings()
  const { partitions, process } = join({}, cluster.start({ onEvent: undefined }))
  await cluster.advanceUntil(() => partitions.owned.length === 2)
  await cluster.advanceUntilSettled(Promise.all([1, 2, 3].map(() => partitions.run('a', () => process.wait(35_000)))))
  expect(printed).toEqual([])
  void partitions.run('a', () => process.wait(1_000))
  void partitions.run('a', () => new Promise(() => {}))
  void partitions.run('a', () => {})
  void partitions.run('b', () => partitions.run('b', () => {}))
  await cluster.advance(62_000)
  expect(printed).toEqual([
    expect.stringMatching(/^HOLDFAST_CALL_BLOCKED: .*"b" in the partition "orders#\d".* never nest/),
    expect.stringMatching(/^HOLDFAST_CALL_BLOCKED: .*"a" in the partition/),
  ])
})

it('after a forced move, calls behind the hung one are refused, and its id is served when the partition returns', async () => {
  const { partitions } = join({ forceMoves: true })
  await hang(partitions)
  const [id] = idsOf(partitions, 1)
  const queued = partitions.run(id, () => 'served').catch(({ code }) => code)
  const young = join()
  expect(await cluster.advanceUntilSettled(queued)).toBe('NOT_OWNER')
  await cluster.advanceUntilSettled(young.partitions.stop())
  await cluster.advanceUntil(() => partitions.owned.length === 2)
  expect(await cluster.advanceUntilSettled(partitions.run(id, () => 'served'))).toBe('served')
})

it.each([
  [{ maxHoldMs: 100_000 }, 'withdrawn', ['served']],
  [{}, 'revoked', ['served']],
  [{}, 'withdrawn', []],
])('with %j, the calls for an id whose hung call had its lease %s end as %j', async (options, how, expected) => {
  const { partitions } = join(options)
  await hang(partitions)
  if (how === 'revoked') await cluster.store.revoke('orders#1', { force: true })
  else await cluster.store.withdraw('orders#1', partitions.leaseOf(idsOf(partitions, 1)[0])?.grant.claim ?? '')
  await cluster.advanceUntil(() => partitions.owned.length === 1, 16_000)
  await cluster.advanceUntil(() => partitions.owned.length === 2, 31_000)
  const results: string[] = []
  void partitions.run(idsOf(partitions, 1)[0], () => results.push('served'))
  await cluster.advance(1_000)
  expect(results).toEqual([])
  await cluster.advance(15_000)
  expect(results).toEqual(expected)
})

it('a partition whose lease was lost is served again, although a call still hangs', async () => {
  const { partitions } = join()
  await hang(partitions)
  await cluster.store.revoke('orders#1', { force: true })
  await cluster.advanceUntil(() => partitions.owned.length === 1, 16_000)
  await cluster.advanceUntil(() => partitions.owned.length === 2, 31_000)
})

it('a partition whose work has thrown is served again, although a call still hangs', async () => {
  const { leases, process } = cluster.start()
  let starts = 0
  const partitions = leases.partition('orders', { count: 2 }, (lease) =>
    ++starts === 1 ? process.wait(5_000).then(() => Promise.reject(new Error('broken'))) : untilAborted(lease),
  )
  await hang(partitions)
  await cluster.advance(16_000)
  expect([partitions.owned, cluster.events('work-failed').length]).toEqual([[0, 1], 1])
})

it('work that ignores its signal in a move is reported, also while a call runs', async () => {
  const partitions = cluster.start().leases.partition('orders', { count: 2 }, () => new Promise(() => {}))
  await hang(partitions)
  join()
  await cluster.advance(45_000)
  expect(cluster.events('work-overdue')).toMatchObject([{ key: 'orders#1' }])
})

it('a cache with owners answers from memory and takes writes after a blocked move', async () => {
  const { partitions, process } = join()
  let row = 1
  const carts = createCache({ clock: process.clock }).namespace('carts', {
    owners: partitions,
    load: (_: string) => row,
  })
  await hang(partitions)
  join()
  await cluster.advanceUntil(() => cluster.events('move-blocked').length > 0)
  await cluster.advance(100)
  const [, id] = idsOf(partitions, 1)
  await cluster.advanceUntilSettled(partitions.run(id, () => carts.update(id, async () => row++)))
  expect([await cluster.advanceUntilSettled(carts.get(id)), await cluster.advanceUntilSettled(carts.get(id))]).toEqual([
    2, 2,
  ])
  expect(carts.stats.memoryHits).toBe(1)
})

it('a lock on a key of partitions or of a schedule is refused with the reason, in any process', async () => {
  const { leases } = join()
  const other = cluster.start().leases
  leases.schedule('report', 3_600_000, () => {})
  for (const key of ['orders#2', 'user#1', 'user#last']) await cluster.advanceUntilSettled(leases.acquire(key))
  await cluster.advance(20_000)
  const refusal = (key: string, client = other) =>
    cluster.advanceUntilSettled(client.acquire(key, { waitMs: 0 }).catch(String))
  for (const client of [leases, other])
    expect(await refusal('orders#1', client)).toMatch(/This key belongs to the partitions "orders": give your lock/)
  expect(await refusal('report#last')).toMatch('This key belongs to the schedule "report"')
  for (const key of ['orders#2', 'user#1', 'user#last'])
    expect(await refusal(key)).toMatch(/unless renewed\. Try again later.*longer wait$/)
})

it('there can be 1,024 partitions, and a whole number is the same id as its text', async () => {
  const { partitions } = join({ count: 1_024 })
  await cluster.advanceUntil(() => partitions.owned.length === 1_024)
  expect(partitions.partitionOf(7)).toBe(partitions.partitionOf('7'))
  const order: string[] = []
  const first = partitions.run(7, () =>
    cluster
      .start()
      .process.wait(100)
      .then(() => order.push('first')),
  )
  await cluster.advanceUntilSettled(Promise.all([first, partitions.run('7', () => order.push('second'))]))
  expect(order).toEqual(['first', 'second'])
})
