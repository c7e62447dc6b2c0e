// `runNow` with `retry`, in virtual time. The job runs every ten minutes.
import { beforeEach, expect, it } from 'vitest'
import type { LeaseEvent, OperatorClient, ScheduleOptions } from '../../../src/index.js'
import { type Node, untilAborted } from '../cluster.js'
import { DAY, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let world: ObservedCluster
/** The scheduled time of each start, in minutes after midnight. */
let starts: number[]
let isBroken: boolean
beforeEach(() => {
  world = new ObservedCluster()
  starts = []
  isBroken = true
})

function worker(runMs = SECOND, options: ScheduleOptions = {}): Node {
  const node = world.start()
  node.leases.schedule('job', 10 * MINUTE, options, async (run) => {
    starts.push(Math.round(msSinceMidnight(run.scheduledFor) / MINUTE))
    await Promise.race([sleepOn(node, runMs), untilAborted(run)])
    if (isBroken) throw new Error('broken')
  })
  return node
}

const operator = () => world.observer.leases as OperatorClient
const retry = () => world.advanceUntilSettled(operator().runNow('job', { retry: true }))
const shown = () => world.advanceUntilSettled(operator().inspect('job'))

it('a retry repeats the failed time once, shows in the history, and does not move the schedule', async () => {
  for (let count = 0; count < 3; count++) worker()
  await world.advanceTo(12 * MINUTE)
  isBroken = false
  expect([await retry(), await retry()]).toEqual([true, false])
  const { requestedAt = new Date(0), retryFor = new Date(0) } = (await shown()).scheduleDetails ?? {}
  expect([Math.round(msSinceMidnight(requestedAt) / MINUTE), msSinceMidnight(retryFor) / MINUTE]).toEqual([12, 10])
  await world.advance(30 * SECOND)
  const { schedule, scheduleDetails } = await shown()
  expect(scheduleDetails).toMatchObject({ requestedAt: undefined, failuresInARow: 0 })
  expect(scheduleDetails?.runs.map(({ outcome, retry }) => [outcome, retry])).toEqual([
    ['ok', true],
    ['failed', undefined],
  ])
  expect([msSinceMidnight(schedule?.nextRun ?? new Date(0)), await retry()]).toEqual([20 * MINUTE, false])
  await world.advanceTo(21 * MINUTE)
  expect([starts, await world.readProblems()]).toEqual([[10, 10, 20], []])
})

it('retries take the latest failure until it succeeds, and then an older one, also after later successes', async () => {
  worker()
  await world.advanceTo(22 * MINUTE)
  await retry()
  await world.advance(MINUTE)
  isBroken = false
  await world.advanceTo(32 * MINUTE)
  for (const isRequested of [true, true, false]) {
    expect(await retry()).toBe(isRequested)
    await world.advance(MINUTE)
  }
  expect(starts).toEqual([10, 20, 20, 30, 20, 10])
})

it('there is nothing to retry before a run, during it, and while a failed time is being repeated', async () => {
  worker(2 * MINUTE)
  for (const minute of [1, 11]) {
    await world.advanceTo(minute * MINUTE)
    expect(await retry()).toBe(false)
  }
  await world.advanceTo(24 * MINUTE)
  await retry()
  await world.advance(MINUTE)
  expect([starts, await retry()]).toEqual([[10, 20, 20], false])
})

it('a run whose process has died can be retried before another process has noticed', async () => {
  const first = worker(MINUTE)
  await world.advanceTo(10.5 * MINUTE)
  first.process.crash()
  await world.advanceTo(12 * MINUTE)
  expect(await retry()).toBe(true)
  worker()
  await world.advance(MINUTE)
  expect(starts).toEqual([10, 10])
})

it('a retry of an interrupted run takes the place of its restart, ahead of the next time', async () => {
  const first = worker(MINUTE, { restartInterrupted: true })
  await world.advanceTo(10.5 * MINUTE)
  await world.advanceUntilSettled(first.leases.close())
  await retry()
  await world.advanceTo(21 * MINUTE)
  worker(SECOND, { restartInterrupted: true })
  await world.advance(2 * MINUTE)
  expect(starts).toEqual([10, 10, 20])
})

it('a retry is dropped if its time succeeds while the request is on its way', async () => {
  const first = worker(MINUTE, { restartInterrupted: true })
  await world.advanceTo(10.5 * MINUTE)
  await world.advanceUntilSettled(first.leases.close())
  isBroken = false
  world.observer.network.next('acquire', { delayBeforeMs: 800 })
  const requested = operator().runNow('job', { retry: true })
  await world.advance(100)
  worker(1, { restartInterrupted: true })
  expect(await world.advanceUntilSettled(requested)).toBe(true)
  await world.advance(2 * MINUTE)
  expect([starts, (await shown()).scheduleDetails?.requestedAt]).toEqual([[10, 10], undefined])
})

it('a retry runs once during a pause, and also if an earlier version has erased its label', async () => {
  worker()
  await world.advanceTo(12 * MINUTE)
  await world.operate('pause')
  await retry()
  const record = await world.store.inspect('job#ctrl')
  const { control, pausedAt, requestedAt } = Object(record?.meta)
  const write = { key: 'job#ctrl', claim: 'old', holder: 'old', ttlMs: 3_650 * DAY, replaces: record?.claim ?? '' }
  await world.store.acquire({ ...write, meta: { control, pausedAt, requestedAt } })
  await world.advanceTo(31 * MINUTE)
  expect(starts).toEqual([10, 10])
})

it.each([
  ['job', { retry: 'yes' }, 'retry'],
  ['job', { retri: true }, 'retri'],
  ['typo', { retry: true }, 'name'],
])('runNow(%j, %j) is rejected', async (name, options, option) => {
  worker()
  await world.advance(SECOND)
  const requested = operator().runNow(name, options as never)
  await expect(world.advanceUntilSettled(requested)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option })
})

it('each of ten listed failures can be retried, also after retries that failed', async () => {
  worker()
  await world.advanceTo(102 * MINUTE)
  await world.operate('pause')
  for (let count = 1; count < 20 && (await retry()); count++) {
    isBroken = count <= 2
    await world.advance(MINUTE)
  }
  expect(starts.slice(10)).toEqual([100, 100, 100, 90, 80, 70, 60, 50, 40, 30, 20, 10])
})

it('a successful retry leaves a newer failure a problem, until that time has succeeded too', async () => {
  worker(MINUTE)
  await world.advanceTo(20.5 * MINUTE)
  await retry()
  await world.advanceUntil(() => starts.length === 3)
  isBroken = false
  await world.advance(2 * MINUTE)
  expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run failed: .* Error: broken$/)])
  await retry()
  await world.advance(2 * MINUTE)
  expect([starts, await world.readProblems()]).toEqual([[10, 20, 10, 20], []])
})

it('a retry from a work-failed listener repeats the run of the event, although its end is stored slowly', async () => {
  const node = world.start({
    onEvent: ({ type }) => type === 'work-failed' && starts.length === 2 && leases.runNow('job', { retry: true }),
  })
  const leases = node.leases as OperatorClient
  leases.schedule('job', 10 * MINUTE, ({ scheduledFor }) => {
    starts.push(msSinceMidnight(scheduledFor) / MINUTE)
    node.network.next('acquire', { delayBeforeMs: 200 })
    throw new Error('broken')
  })
  await world.advanceTo(22 * MINUTE)
  expect(starts).toEqual([10, 20, 20])
})

it.each([
  ['a listener', {}],
  ['a listener', { retry: true }],
  ['the job', {}],
])('requests from %s with %j back off to five seconds while the job keeps failing', async (from, options) => {
  const onEvent = ({ type }: LeaseEvent): unknown =>
    type === 'work-failed' && from === 'a listener' && leases.runNow('job', options)
  const node = world.start({ onEvent })
  const leases = node.leases as OperatorClient
  let calls = 0
  leases.schedule('job', 10 * MINUTE, async () => {
    calls++
    await sleepOn(node, 50)
    if (from === 'the job') await leases.runNow('job')
    throw new Error('broken')
  })
  await world.advanceTo(11 * MINUTE)
  calls = 0
  await world.advance(MINUTE)
  expect([11, 12]).toContain(calls)
})

it("a request in the worker's own client starts immediately if the failures are minutes old", async () => {
  const leases = worker().leases as OperatorClient
  await world.advanceTo(32 * MINUTE)
  await world.advanceUntilSettled(leases.runNow('job', { retry: true }))
  expect(await world.advanceUntil(() => starts.length === 4)).toBeLessThan(100)
})

it("runNow can be passed to an array's map, and to a set's forEach", async () => {
  worker()
  await world.advance(SECOND)
  const runNow = operator().runNow.bind(operator())
  expect(await world.advanceUntilSettled(Promise.all(['job'].map(runNow)))).toEqual([true])
  await world.advance(MINUTE)
  new Set(['job']).forEach(runNow)
  await world.advance(MINUTE)
  expect(starts).toEqual([0, 1])
})
