// The order of a graceful shutdown: first the background tasks stop, then runs with `finishOnShutdown` finish, and only
// then does the client stop its locks. Time is virtual, and `drainMs` has its default of ten seconds.
import { beforeEach, expect, it } from 'vitest'
import { ClosedError, type ScheduleOptions } from '../../../src/index.js'
import { Cluster, untilAborted } from '../cluster.js'

let cluster: Cluster
beforeEach(() => {
  cluster = new Cluster()
})

const readLastOutcome = async () =>
  (await cluster.advanceUntilSettled(cluster.start().leases.inspect('billing'))).schedule?.lastRun?.outcome

/** Starts a job that bills each customer for a second under a lock. Returns halfway through the first customer. */
async function startBillingRun(customerCount: number, options: ScheduleOptions = { finishOnShutdown: true }) {
  const { leases, process } = cluster.start()
  const billedCustomers: number[] = []
  leases.schedule('billing', 60_000, options, async () => {
    for (let customer = 0; customer < customerCount; customer++) {
      await leases.hold(`customer:${customer}`, async ({ signal }) => {
        await process.wait(1_000, signal)
        if (!signal.aborted) billedCustomers.push(customer)
      })
    }
  })

  await cluster.advance(60_500)
  return { leases, process, billedCustomers }
}

it('during close(), a run with finishOnShutdown keeps the lock that it holds, and can acquire new ones', async () => {
  const { leases, process, billedCustomers } = await startBillingRun(3)

  await cluster.advanceUntilSettled(leases.close())

  expect(await readLastOutcome()).toBe('ok')
  expect(billedCustomers).toEqual([0, 1, 2])
  expect(process.keepsAlive).toBe(false)
  await expect(leases.acquire('late')).rejects.toBeInstanceOf(ClosedError)
})

// With `finishOnShutdown`, the run gets most of `drainMs`, which is enough for nine of its twenty customers.
it.each([
  [true, 9],
  [false, 0],
])(
  'with finishOnShutdown %s, a run whose locks close() aborts counts as interrupted, not as failed',
  async (finishOnShutdown, billedCount) => {
    const { leases, billedCustomers } = await startBillingRun(20, { finishOnShutdown })

    await cluster.advanceUntilSettled(leases.close())

    expect(billedCustomers).toHaveLength(billedCount)
    expect(await readLastOutcome()).toBe('interrupted')
    expect(cluster.events('work-failed')).toEqual([])
  },
)

it('close() stops other tasks and rejects new ones immediately, but aborts newer locks after the run', async () => {
  const { leases, billedCustomers } = await startBillingRun(3)
  // Each entry has the number of customers that were billed by the time of the abort.
  const aborts: unknown[] = []
  leases.elect('mailer', (lease) =>
    untilAborted(lease).then(() => aborts.push([lease.signal.reason.reason, billedCustomers.length])),
  )
  leases.partition('orders', { count: 1 }, (lease) =>
    untilAborted(lease).then(() => aborts.push(['owner', billedCustomers.length])),
  )
  void leases.hold('import', (lease) => untilAborted(lease).then(() => aborts.push(['holder', billedCustomers.length])))
  await cluster.advance(1_000)

  const closing = leases.close()
  expect(() => leases.schedule('other', 1_000, () => {})).toThrow(ClosedError)
  await cluster.advanceUntilSettled(closing)

  expect(aborts).toEqual([
    ['closing', 1],
    ['owner', 1],
    ['holder', 3],
  ])
})

it('close() immediately aborts a lock that predates the finishing run, so its holder gets all of drainMs', async () => {
  const { leases, process } = cluster.start()
  leases.schedule('billing', 60_000, { finishOnShutdown: true }, untilAborted)
  // The run uses up most of `drainMs`, so this cleanup fits only if it starts before the run has ended.
  const isHeldAfterCleanup = leases.hold('import', (lease) =>
    untilAborted(lease)
      .then(() => process.wait(5_000))
      .then(() => lease.held),
  )
  await cluster.advance(60_500)

  await cluster.advanceUntilSettled(leases.close())

  expect(await isHeldAfterCleanup).toBe(true)
  expect(cluster.events('lost')).toEqual([])
})

it("close() stores a run's outcome that could not be written during an outage", async () => {
  let isStoreDown = false
  const { leases, network } = cluster.start({
    faults: () => (isStoreDown ? { dropBefore: 'error' } : { delayBeforeMs: 1 }),
  })
  leases.schedule('billing', 3_600_000, { restartInterrupted: true }, () => {
    isStoreDown = true
  })
  await cluster.advance(3_700_000)

  // End the outage just after a failed attempt, so that close() comes before the scheduler's next one.
  const callsBefore = network.calls.length
  await cluster.advanceUntil(() => network.calls.length > callsBefore)
  await cluster.advance(100)
  isStoreDown = false
  await cluster.advanceUntilSettled(leases.close())

  expect(await readLastOutcome()).toBe('ok')
})

it('if no run with finishOnShutdown is in progress, close() rejects new acquires immediately', async () => {
  const { leases } = await startBillingRun(1)
  await cluster.advance(5_000)

  const closing = leases.close()

  await expect(leases.acquire('late')).rejects.toBeInstanceOf(ClosedError)
  await cluster.advanceUntilSettled(closing)
})
