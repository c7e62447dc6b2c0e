// `maxHoldMs` and `revoke` end hung work, and do no harm to healthy work. In virtual time.
import { beforeEach, expect, it } from 'vitest'
import { Cluster, untilAborted } from './cluster.js'

const MINUTE = 60_000
const forever = () => new Promise<never>(() => {})

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const troubles = () => (['lost', 'work-overdue', 'work-failed'] as const).flatMap((type) => cluster.events(type))

it.each([4_000, MINUTE])(
  'a healthy leader ends its term before a maxHoldMs of %i, without a report',
  async (maxHoldMs) => {
    const { leases, process } = cluster.start()
    const ends: unknown[] = []
    leases.elect('mailer', { maxHoldMs }, async (lease) => {
      await untilAborted(lease)
      await process.wait(maxHoldMs / 8)
      ends.push([lease.signal.reason.reason, lease.held])
    })
    await cluster.advanceUntil(() => ends.length === 3, 4 * MINUTE)
    expect([ends, troubles()]).toEqual([Array(3).fill(['maxHold', true]), []])
  },
)

it('with maxHoldMs, every call of a busy partition succeeds, in order and without an abort', async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 2, maxHoldMs: MINUTE }, untilAborted)
  await cluster.advanceUntil(() => partitions.owned.length === 2)
  const tokens = new Set<number>()
  const started: number[][] = [[], [], [], [], [], [], [], []]
  const calls: Promise<boolean>[] = []
  for (let call = 0; call < 400; call++) {
    calls.push(
      partitions.run(call % 8, async ({ signal, token }) => {
        tokens.add(token)
        started[call % 8]?.push(call)
        await process.wait(2_000, signal)
        return signal.aborted
      }),
    )
    await cluster.advance(500)
  }
  expect([await cluster.advanceUntilSettled(Promise.all(calls)), troubles()]).toEqual([Array(400).fill(false), []])
  expect(started).toEqual(started.map((ofId) => [...ofId].sort((a, b) => a - b)))
  expect(tokens.size).toBeGreaterThanOrEqual(4)
})

it('a hung call loses its lease at maxHoldMs with a report, and the calls that waited are served', async () => {
  const partitions = cluster.start().leases.partition('orders', { count: 1, maxHoldMs: MINUTE })
  await cluster.advanceUntil(() => partitions.owned.length === 1)
  void partitions.run('hung', forever)
  await cluster.advance(45_000)
  expect(await cluster.advanceUntilSettled(partitions.run('other', () => 'served'))).toBe('served')
  expect(cluster.events('lost')).toMatchObject([{ key: 'orders#0', reason: 'maxHold' }])
})

it('a call that waits for the next term is rejected when the client closes', async () => {
  const { leases, process } = cluster.start()
  const partitions = leases.partition('orders', { count: 1, maxHoldMs: MINUTE })
  await cluster.advanceUntil(() => partitions.owned.length === 1)
  await cluster.advance(39_000)
  void partitions.run('slow', ({ signal }) => process.wait(9_000, signal))
  await cluster.advance(2_000)
  const waiting = partitions.run('other', () => 'served').catch(({ code }) => code)
  await cluster.advanceUntilSettled(leases.close())
  expect([await cluster.advanceUntilSettled(waiting), process.keepsAlive]).toEqual(['NOT_OWNER', false])
})

it.each([
  ['schedule', false],
  ['schedule', true],
  ['elect', false],
  ['elect', true],
])('the only worker runs its hung %s again after a revoke with force %s', async (kind, force) => {
  const { leases } = cluster.start()
  const held: (() => boolean)[] = []
  const work = (lease: { held: boolean }) => {
    held.push(() => lease.held)
    return forever()
  }
  if (kind === 'schedule') leases.schedule('sync', MINUTE, work)
  else leases.elect('sync', work)
  await cluster.advance(5 * MINUTE)
  await cluster.advanceUntilSettled(cluster.start().leases.revoke('sync', { force }))
  await cluster.advanceUntil(() => held.length === 2)
  expect([held.map((isHeld) => isHeld()), cluster.events('work-overdue').length]).toEqual([[false, true], 1])
})
