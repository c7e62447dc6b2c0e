// `maxHoldMs` and `revoke` must end hung work without harming healthy work. The tests run in virtual time.
//
// To stay within `maxHoldMs`, a leader steps down one grace period early, and the owner of a partition two. A grace
// period is `drainMs` (10 s by default) or a quarter of `maxHoldMs`, whichever is shorter.
import { beforeEach, expect, it } from 'vitest'
import { Cluster, untilAborted } from './cluster.js'

const MINUTE = 60_000
const hang = () => new Promise<never>(() => {})

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const failureEvents = () => (['lost', 'work-overdue', 'work-failed'] as const).flatMap((type) => cluster.events(type))

it.each([4_000, MINUTE])(
  'with a maxHoldMs of %i, a healthy leader steps down while it still holds the lease, and no failure is reported',
  async (maxHoldMs) => {
    const { leases, process } = cluster.start()
    const termEnds: { abortReason: unknown; held: boolean }[] = []
    leases.elect('mailer', { maxHoldMs }, async (lease) => {
      await untilAborted(lease)
      await process.wait(maxHoldMs / 8) // shorter than the grace period
      termEnds.push({ abortReason: lease.signal.reason.reason, held: lease.held })
    })

    await cluster.advanceUntil(() => termEnds.length === 3, 4 * MINUTE)

    expect(termEnds).toEqual(Array(3).fill({ abortReason: 'maxHold', held: true }))
    expect(failureEvents()).toEqual([])
  },
)

it('with maxHoldMs, every call of a busy partition succeeds, in order and without an abort', async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 2, maxHoldMs: MINUTE }, untilAborted)
  await cluster.advanceUntil(() => partitions.owned.length === 2)

  // The calls cycle through eight ids for 200 s, which spans several terms.
  const tokens = new Set<number>()
  const startedCallsById: number[][] = [[], [], [], [], [], [], [], []]
  const calls: Promise<boolean>[] = []
  for (let call = 0; call < 400; call++) {
    const id = call % 8
    calls.push(
      partitions.run(id, async ({ signal, token }) => {
        tokens.add(token)
        startedCallsById[id]?.push(call)
        await process.wait(2_000, signal)
        return signal.aborted
      }),
    )
    await cluster.advance(500)
  }
  const wasAbortedByCall = await cluster.advanceUntilSettled(Promise.all(calls))

  expect(wasAbortedByCall).toEqual(Array(400).fill(false))
  expect(failureEvents()).toEqual([])
  expect(startedCallsById).toEqual(startedCallsById.map((started) => [...started].sort((a, b) => a - b)))
  expect(tokens.size).toBeGreaterThanOrEqual(4)
})

it('a partition with a hung call is reported as lost at maxHoldMs, and a waiting call is then served', async () => {
  const partitions = cluster.start().leases.partition('orders', { count: 1, maxHoldMs: MINUTE })
  await cluster.advanceUntil(() => partitions.owned.length === 1)

  void partitions.run('hung', hang)
  // The owner starts to step down after 40 s. From then on, new calls wait for its next term.
  await cluster.advance(45_000)

  expect(await cluster.advanceUntilSettled(partitions.run('other', () => 'served'))).toBe('served')
  expect(cluster.events('lost')).toMatchObject([{ key: 'orders#0', reason: 'maxHold' }])
})

it("a call that waits for a partition's next term is rejected when the client closes", async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 1, maxHoldMs: MINUTE })
  await cluster.advanceUntil(() => partitions.owned.length === 1)

  // The owner starts to step down after 40 s, and the slow call delays its next term.
  await cluster.advance(39_000)
  void partitions.run('slow', ({ signal }) => process.wait(9_000, signal))
  await cluster.advance(2_000)
  const errorCode = partitions.run('other', () => 'served').catch(({ code }) => code)

  await cluster.advanceUntilSettled(leases.close())

  expect(await cluster.advanceUntilSettled(errorCode)).toBe('NOT_OWNER')
  expect(process.keepsAlive).toBe(false)
})

it.each([
  ['schedule', false],
  ['schedule', true],
  ['elect', false],
  ['elect', true],
])('the only worker restarts the hung work of leases.%s after a revoke with force: %s', async (method, force) => {
  const { leases } = cluster.start()
  const workLeases: { held: boolean }[] = []
  const work = (lease: { held: boolean }) => {
    workLeases.push(lease)
    return hang()
  }
  if (method === 'schedule') leases.schedule('sync', MINUTE, work)
  else leases.elect('sync', work)
  await cluster.advance(5 * MINUTE)

  await cluster.advanceUntilSettled(cluster.start().leases.revoke('sync', { force }))
  await cluster.advanceUntil(() => workLeases.length === 2)

  expect(workLeases.map(({ held }) => held)).toEqual([false, true])
  expect(cluster.events('work-overdue')).toHaveLength(1)
})
