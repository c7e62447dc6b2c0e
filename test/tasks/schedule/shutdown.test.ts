// The order of a shutdown: tasks stop, runs with `finishOnShutdown` finish, and only then the client stops its locks.
import { beforeEach, expect, it } from 'vitest'
import { ClosedError, type ScheduleOptions } from '../../../src/index.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const outcome = async () =>
  (await cluster.advanceUntilSettled(cluster.start().leases.inspect('billing'))).schedule?.lastRun?.outcome

/** Starts a job that bills each customer for a second under a lock, and waits until it is in its first second. */
async function billing(customers: number, options: ScheduleOptions = { finishOnShutdown: true }) {
  const { leases, process } = cluster.start()
  const billed: number[] = []
  leases.schedule('billing', 60_000, options, async () => {
    for (let customer = 0; customer < customers; customer++) {
      await leases.hold(`customer:${customer}`, async ({ signal }) => {
        await process.wait(1_000, signal)
        if (!signal.aborted) billed.push(customer)
      })
    }
  })
  await cluster.advance(60_500)
  return { leases, process, billed }
}

it('a run with finishOnShutdown keeps its inner lease during close, and gets further ones', async () => {
  const { leases, process, billed } = await billing(3)
  await cluster.advanceUntilSettled(leases.close())
  expect([billed, await outcome(), process.keepsAlive]).toEqual([[0, 1, 2], 'ok', false])
  await expect(leases.acquire('late')).rejects.toBeInstanceOf(ClosedError)
})

it.each([
  [true, 9],
  [false, 0],
])(
  'with finishOnShutdown %s, a run whose inner locks close cuts off is interrupted, not failed',
  async (finishOnShutdown, count) => {
    const { leases, billed } = await billing(20, { finishOnShutdown })
    await cluster.advanceUntilSettled(leases.close())
    expect([billed.length, await outcome(), cluster.events('work-failed')]).toEqual([count, 'interrupted', []])
  },
)

it('while a run finishes, leaders and partitions stop and no task starts, and other holders are aborted after it', async () => {
  const { leases, billed } = await billing(3)
  const ends: unknown[] = []
  leases.elect('mailer', (lease) =>
    untilAborted(lease).then(() => ends.push([lease.signal.reason.reason, billed.length])),
  )
  leases.partition('orders', { count: 1 }, (lease) =>
    untilAborted(lease).then(() => ends.push(['owner', billed.length])),
  )
  void leases.hold('import', (lease) => untilAborted(lease).then(() => ends.push(['holder', billed.length])))
  await cluster.advance(1_000)
  const closed = leases.close()
  expect(() => leases.schedule('other', 1_000, () => {})).toThrow(ClosedError)
  await cluster.advanceUntilSettled(closed)
  expect(ends).toEqual([
    ['closing', 1],
    ['owner', 1],
    ['holder', 3],
  ])
})

it('a lease that is older than the finishing run is aborted immediately, and keeps all of drainMs', async () => {
  const { leases, process } = cluster.start()
  leases.schedule('billing', 60_000, { finishOnShutdown: true }, untilAborted)
  const held = leases.hold('import', (lease) =>
    untilAborted(lease)
      .then(() => process.wait(5_000))
      .then(() => lease.held),
  )
  await cluster.advance(60_500)
  await cluster.advanceUntilSettled(leases.close())
  expect([await held, cluster.events('lost')]).toEqual([true, []])
})

it('close stores an outcome that an outage has held up', async () => {
  let isDown = false
  const { leases, network } = cluster.start({ faults: () => (isDown ? { dropBefore: 'error' } : { delayBeforeMs: 1 }) })
  leases.schedule('billing', 3_600_000, { restartInterrupted: true }, () => {
    isDown = true
  })
  await cluster.advance(3_700_000)
  const calls = network.calls.length
  await cluster.advanceUntil(() => network.calls.length > calls)
  await cluster.advance(100)
  isDown = false
  await cluster.advanceUntilSettled(leases.close())
  expect(await outcome()).toBe('ok')
})

it('without a run that may finish, close rejects new callers immediately', async () => {
  const { leases } = await billing(1)
  await cluster.advance(5_000)
  const closed = leases.close()
  await expect(leases.acquire('late')).rejects.toBeInstanceOf(ClosedError)
  await cluster.advanceUntilSettled(closed)
})
