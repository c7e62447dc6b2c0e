// `runNow` with `scheduledFor`, and the messages that give its command, in virtual time. The job runs every two hours.
import { beforeEach, expect, it } from 'vitest'
import type { OperatorClient, ScheduleOptions } from '../../../src/index.js'
import { detectProblems } from '../../../src/tasks/health/problems.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { MIDNIGHT, type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let world: ObservedCluster
/** The scheduled time of each start, in hours after midnight. */
let starts: number[]
let isBroken: boolean
beforeEach(() => {
  world = new ObservedCluster()
  starts = []
  isBroken = false
})

function worker(options: ScheduleOptions = {}, node = world.start()): Node {
  node.leases.schedule('job', 2 * HOUR, options, async (run) => {
    starts.push(msSinceMidnight(run.scheduledFor) / HOUR)
    await Promise.race([sleepOn(node, 10 * SECOND), untilAborted(run)])
    if (isBroken) throw new Error('broken')
  })
  return node
}

async function workUntil(ms: number, options?: ScheduleOptions, node?: Node): Promise<void> {
  const { leases } = worker(options, node)
  await world.advanceTo(ms)
  await world.advanceUntilSettled(leases.close())
}

const hour = (count: number) => new Date(MIDNIGHT + count * HOUR)
const operator = () => world.observer.leases as OperatorClient
const request = (scheduledFor: Date | string) => world.advanceUntilSettled(operator().runNow('job', { scheduledFor }))
const stored = async () => (await world.store.inspect('job#ctrl'))?.meta
const commandFor = (name: string, count: number) =>
  `holdfast run-now ${name} --scheduled-for ${hour(count).toISOString()}`

it('a skipped time runs once with its own scheduledFor, and the schedule stays as it is', async () => {
  await workUntil(HOUR)
  await world.advanceTo(3.5 * HOUR)
  for (let count = 0; count < 3; count++) worker()
  await world.advance(SECOND)
  expect([await request(hour(2)), await request(hour(1)), await world.operate('runNow')]).toEqual([true, false, false])
  await world.advanceTo(4.1 * HOUR)
  expect([starts, await world.readProblems()]).toEqual([[2, 4], []])
})

// Holdfast 1.0.0 reads only `requestedAt` and `retriedAt`, and drops a retry of a time whose latest run has succeeded.
it.each([
  ['never ran', 1, false, 'retriedAt'],
  ['failed', 2, true, 'retriedAt'],
  ['succeeded', 2, false, 'repeatedAt'],
])('a request for a time that %s is stored so that a worker of 1.0.0 runs it', async (_, time, fails, field) => {
  isBroken = fails
  await workUntil(3.5 * HOUR)
  await request(hour(time))
  expect(await stored()).toEqual({ control: 1, requestedAt: +hour(time), [field]: expect.closeTo(+hour(3.5), -3) })
  expect((await world.readProblems()).join()).not.toContain('has waited')
  await workUntil(4.1 * HOUR)
  expect([starts, await stored()]).toEqual([[2, time, 4], { control: 1 }])
})

it.each([
  [HOUR, [4]],
  [2 * HOUR + SECOND, [2, 2, 4]],
])('a requested time that is still due runs once (last worker stopped at %i ms)', async (stopMs, expected) => {
  await workUntil(stopMs, { restartInterrupted: true })
  await world.advanceTo(4.5 * HOUR)
  await request(hour(4))
  await workUntil(5 * HOUR, { restartInterrupted: true })
  expect(starts).toEqual(expected)
})

it('a failure stays a problem while more earlier times are run than the history holds', async () => {
  isBroken = true
  worker()
  await world.advanceTo(2.1 * HOUR)
  isBroken = false
  for (let count = 1; count <= 12; count++) {
    await request(hour(-count))
    await world.advance(MINUTE)
  }
  expect([starts.length, detectProblems(await world.readHealth())]).toMatchObject([
    13,
    [{ command: commandFor('job', 2) }],
  ])
})

it('all newer failures stay in the history while earlier times are run, and later runs push them out', async () => {
  const failedTimes = async () =>
    (await world.readTaskStatus('schedule')).runs
      .filter(({ outcome }) => outcome === 'failed')
      .map((run) => run.scheduledMs)
  isBroken = true
  worker()
  await world.advanceTo(6.1 * HOUR)
  isBroken = false
  for (let count = 1; count <= 12; count++) {
    await request(hour(-count))
    await world.advance(MINUTE)
  }
  await world.advanceTo(8.1 * HOUR)
  expect([starts.length, await failedTimes()]).toEqual([16, [+hour(6), +hour(4), +hour(2)]])
  await world.advanceTo(26.1 * HOUR)
  expect(await failedTimes()).toEqual([])
})

it('a run that a shutdown interrupted stays a problem after an earlier time has succeeded', async () => {
  await workUntil(2 * HOUR + SECOND)
  await request(hour(0))
  await workUntil(2.5 * HOUR)
  expect(detectProblems(await world.readHealth())).toMatchObject([
    { name: 'Run failed', command: commandFor('job', 2) },
  ])
})

it('ten shutdowns of one run are a problem, although the history keeps older runs in place of its attempts', async () => {
  await workUntil(4 * HOUR + SECOND, { restartInterrupted: true })
  for (let count = 2; count <= 10; count++) {
    expect(await world.readProblems()).toEqual([])
    await workUntil(4 * HOUR + count * SECOND, { restartInterrupted: true })
  }
  expect((await world.readTaskStatus('schedule')).runs.at(-1)?.outcome).toBe('ok')
  expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run failed: None of the last 10 runs/)])
})

it.each(['2026-01-01T00:00Z', '2026-01-01T05:30:00.000+05:30', '2025-12-31 19:00:00-05', '2026-01-01 01:00:00 +0100'])(
  'scheduledFor %s means midnight in UTC',
  async (text) => {
    await workUntil(MINUTE)
    await request(text)
    expect(await stored()).toMatchObject({ requestedAt: MIDNIGHT })
  },
)

it.each([
  [{ scheduledFor: hour(1) }, /must not be in the future.* got "2026-01-01T01:00:00.000Z"/],
  [{ scheduledFor: '2025-06-01T03:00:00' }, /with a zone/],
  [{ scheduledFor: '2025-06-01' }, /with a zone/],
  [{ scheduledFor: '2025-02-30T03:00:00Z' }, /valid/],
  [{ scheduledFor: '2025-13-01T03:00:00Z' }, /valid/],
  [{ scheduledFor: new Date(Number.NaN) }, /valid/],
  [{ scheduledFor: 1_700_000_000 }, /valid/],
  [{ scheduledFor: null }, /valid/],
  [{ scheduledFor: hour(0), retry: true }, /cannot be combined with retry/],
])('runNow with %j is rejected, also while a request is pending', async (options, message) => {
  await workUntil(MINUTE)
  await world.operate('runNow')
  await expect(world.advanceUntilSettled(operator().runNow('job', options as never))).rejects.toMatchObject({
    code: 'INVALID_ARGUMENT',
    option: 'scheduledFor',
    message: expect.stringMatching(message),
  })
})

const printing = () => world.start({ prefix: 'shop/', onEvent: undefined })

it("warnings and problems give the command with the time and the client's prefix", async () => {
  const printed = captureWarnings()
  await workUntil(2 * HOUR + SECOND, {}, printing())
  await world.advanceTo(5.5 * HOUR)
  expect(detectProblems(await world.readHealth()).map(({ name, command }) => [name, command])).toEqual([
    ['Run failed', commandFor('shop/job', 2)],
    ['Run missed', undefined],
  ])
  isBroken = true
  await workUntil(6.1 * HOUR, {}, printing())
  expect(printed).toEqual([2, 4, 6].map((time) => expect.stringContaining(`\`${commandFor('shop/job', time)}\``)))
})

it('a warning gives no command for a run that restarts by itself, until that run is abandoned', async () => {
  const printed = captureWarnings()
  isBroken = true
  await workUntil(2 * HOUR + SECOND, { restartInterrupted: true }, printing())
  expect(printed).toEqual(Array(2).fill(expect.not.stringContaining('run-now')))
  await world.advanceTo(27.5 * HOUR)
  await workUntil(27.6 * HOUR, { restartInterrupted: true }, printing())
  expect(printed.find((line) => line.includes('abandoned'))).toContain(commandFor('shop/job', 2))
})

it('a time that waits for a manual run gets no command, because it starts by itself', async () => {
  const node = world.start()
  node.leases.schedule('job', 2 * HOUR, async ({ scheduledFor }) => {
    starts.push(msSinceMidnight(scheduledFor) / HOUR)
    await sleepOn(node, 10 * MINUTE)
  })
  await world.advanceTo(2 * HOUR - MINUTE)
  await request(hour(0))
  await world.advance(5 * MINUTE)
  expect(detectProblems(await world.readHealth())).toEqual([
    { name: 'Run missed', key: 'job', detail: expect.any(String) },
  ])
  await world.advance(20 * MINUTE)
  expect(starts).toEqual([0, 2])
})

it.each([
  ['a Date', hour(-2), 1],
  ['a timestamp', hour(-2).getTime(), 1],
  ["an array's index", 3, 0],
])('%s in place of the options runs the present time, and only a time gets a warning', async (_, second, count) => {
  const printed = captureWarnings()
  worker()
  await world.advanceTo(HOUR)
  await world.advanceUntilSettled(operator().runNow('job', second as never))
  await world.advance(MINUTE)
  expect(starts.map(Math.round)).toEqual([1])
  expect(printed).toEqual(Array(count).fill(expect.stringContaining('runNow(name, { scheduledFor })')))
})
