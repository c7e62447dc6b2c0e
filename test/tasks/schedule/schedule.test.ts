// `leases.schedule` in virtual time. Unless a test says otherwise, the job is scheduled for every minute.
import { Cron } from 'croner'
import { beforeEach, expect, it } from 'vitest'
import type { Schedule, ScheduleOptions } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { Cluster, MIDNIGHT, type Node } from '../cluster.js'

const MINUTE = 60_000
let cluster: Cluster
let runs: { minute: number; node: Node; token: number }[]
beforeEach(() => {
  cluster = new Cluster()
  runs = []
})

const minuteOf = (date: Date) => (date.getTime() - MIDNIGHT) / MINUTE
const minutes = () => runs.map(({ minute }) => minute)
const skipped = () => cluster.events('run-skipped').map((event) => `${minuteOf(event.scheduledFor)} ${event.because}`)
const advanceTo = (minute: number) => cluster.advance(minute * MINUTE - cluster.time.nowMs)

function worker(options: ScheduleOptions & { workMs?: number; when?: Schedule } = {}, node = cluster.start()): Node {
  const { workMs = 1, when = MINUTE, ...rest } = options
  node.leases.schedule('report', when, rest, ({ scheduledFor, signal, token }) => {
    runs.push({ minute: minuteOf(scheduledFor), node, token })
    return node.process.wait(workMs, signal)
  })
  return node
}

it('five processes with clocks 3 s apart start each of 1,000 scheduled times once', async () => {
  for (const aheadMs of [0, -2, -1_000, -1_999, -3_000]) worker({ when: 1_000 }, cluster.start({ aheadMs }))
  await cluster.advance(1_000_500)
  expect(minutes().map((minute) => Math.round(minute * 60))).toEqual(Array.from({ length: 1_000 }, (_, i) => i + 1))
  expect(skipped()).toEqual([])
})

it('a minute costs two polls of two reads, and its run seven commands for the winner, five if refused, and two if late', async () => {
  const nodes = [0, -1, -500].map((aheadMs) => worker({}, cluster.start({ aheadMs })))
  await advanceTo(1.5)
  const sent = nodes.map(({ network }) => network.calls.length)
  await advanceTo(2.5)
  expect(nodes.map(({ network }, i) => network.calls.length - (sent[i] ?? 0))).toEqual([4 + 7, 4 + 5, 4 + 2])
})

it('minHoldMs of a scheduled job counts from a run, and does not delay the first one', async () => {
  worker({ minHoldMs: 2.5 * MINUTE, maxLateMs: 0 })
  await advanceTo(5)
  expect(minutes()).toEqual([1, 4])
})

it('a new job waits for its first time, in the time zone of its cron expression', async () => {
  await advanceTo(121)
  worker({ when: new Cron('0 3 * * *', { timezone: 'Europe/Berlin' }) })
  await advanceTo(48 * 60)
  expect(minutes()).toEqual([26 * 60])
})

it.each([
  [undefined, [10, 11], 9],
  [20_000, [11], 10],
  [0, [11], 10],
])('after ten missed times, maxLateMs %s gives the runs %j', async (maxLateMs, expected, missed) => {
  const first = worker()
  await advanceTo(0.5)
  first.process.crash()
  await advanceTo(10.5)
  worker({ maxLateMs })
  await advanceTo(11.5)
  expect(minutes()).toEqual(expected)
  expect(skipped()).toEqual(Array.from({ length: missed }, (_, i) => `${i + 1} too-late`))
})

it('times that pass during a run are skipped, and reported once', async () => {
  for (let i = 0; i < 3; i++) worker({ workMs: 2.5 * MINUTE })
  await advanceTo(7.1)
  expect(minutes()).toEqual([1, 4, 7])
  expect(skipped()).toEqual([2, 3, 5, 6].map((minute) => `${minute} still-running`))
})

it.each(['crash', 'pause'] as const)(
  'after a %s between lease and note, only another process starts the run',
  async (fault) => {
    const first = worker()
    const second = worker({}, cluster.start({ aheadMs: -100 }))
    await advanceTo(0.5)
    const sent = first.network.callsOf('acquire').length
    await cluster.advanceUntil(() => first.network.callsOf('acquire').length === sent + 2)
    first.process[fault]()
    await advanceTo(1.7)
    first.process.resume()
    await advanceTo(1.9)
    expect(runs.map(({ node }) => node.name)).toEqual([second.name])
  },
)

it.each([
  [false, [1]],
  [true, [1, 1, 1]],
])('with restartInterrupted %s, a run that kills each process starts as %j', async (restartInterrupted, expected) => {
  for (let i = 0; i < 5; i++) worker({ restartInterrupted, workMs: 5_000, ttlMs: 4_000 })
  while (cluster.time.nowMs < 1.9 * MINUTE) {
    await cluster.advance(1_000)
    runs.at(-1)?.node.process.crash()
  }
  await advanceTo(2.9)
  expect(minutes()).toEqual([...expected, 2])
})

it('a run that close interrupts is restarted elsewhere with a higher token, whatever maxLateMs is', async () => {
  const options = { restartInterrupted: true, workMs: 20_000, maxLateMs: 0 }
  const first = worker(options)
  await advanceTo(1.2)
  worker(options)
  await cluster.advanceUntilSettled(first.leases.close())
  await advanceTo(1.9)
  expect(minutes()).toEqual([1, 1])
  expect(runs[1]?.token).toBeGreaterThan(runs[0]?.token as number)
  expect(first.process.keepsAlive).toBe(false)
})

it('after downtime, the interrupted run is finished first, and then the latest missed time runs', async () => {
  const first = worker({ restartInterrupted: true, workMs: 20_000 })
  await advanceTo(1.1)
  first.process.crash()
  await advanceTo(5.1)
  worker({ restartInterrupted: true })
  await advanceTo(5.5)
  expect(minutes()).toEqual([1, 1, 5])
})

it('a run that throws is reported and not restarted', async () => {
  const cause = new Error('broken')
  cluster.start().leases.schedule('report', MINUTE, { restartInterrupted: true }, () => Promise.reject(cause))
  await advanceTo(2.9)
  expect(cluster.events('work-failed')).toEqual(
    Array(2).fill({ type: 'work-failed', key: 'report', cause, scheduledFor: expect.any(Date) }),
  )
})

it.each([
  [3, [1, 2], []],
  [100, [2], ['1 store-failed']],
])('when up to %i replies to the write of the note are lost, the runs are %j', async (lost, expected, reports) => {
  let toLose = 0
  const node = cluster.start({
    faults: ({ operation, request }) => ({
      delayBeforeMs: 1,
      dropAfter: operation === 'acquire' && Object(request).key === 'report#last' && toLose-- > 0,
    }),
  })
  const { network } = worker({}, node)
  await advanceTo(0.5)
  toLose = lost
  await advanceTo(1.9)
  toLose = 0
  await advanceTo(2.5)
  expect([minutes(), skipped()]).toEqual([expected, reports])
  expect(network.callsOf('withdraw')).toEqual([])
})

it('after an outage of the store, the latest time runs and earlier ones are reported', async () => {
  const { network } = worker()
  await advanceTo(0.5)
  network.always('any', { dropBefore: 'error' })
  await advanceTo(2.5)
  network.heal()
  await advanceTo(3.5)
  expect([minutes(), skipped()]).toEqual([[3], ['1 store-failed', '2 store-failed']])
  expect(cluster.events('work-failed')[0]).toMatchObject({ cause: { code: 'STORE_ERROR' }, retryInMs: 1_000 })
})

it('a clock that was a year ahead does not stop the job', async () => {
  const aheadMs = 365 * 24 * 60 * MINUTE
  const { process } = worker({}, cluster.start({ aheadMs }))
  await advanceTo(1.2)
  process.stepWall(-aheadMs)
  await advanceTo(3.5)
  expect(minutes().slice(1)).toEqual([2, 3])
})

it('a note that was revoked by force still counts', async () => {
  worker()
  worker({}, cluster.start({ aheadMs: -20_000 }))
  await advanceTo(1.1)
  expect(await cluster.store.revoke('report#last', { force: true })).not.toBeNull()
  await advanceTo(2.5)
  expect(minutes()).toEqual([1, 2])
})

it('a running process misses no time when the store loses its data', async () => {
  let data = cluster.store
  cluster.store = new Proxy(data, { get: (_, name) => Reflect.get(data, name) })
  worker()
  await advanceTo(1.5)
  data = memoryStore({ clock: cluster.clock })
  await advanceTo(2.5)
  expect([minutes(), skipped()]).toEqual([[1, 2], []])
  expect(await data.inspect('report#last')).toMatchObject({ meta: { last: MIDNIGHT + 2 * MINUTE } })
})

it('while two schedules run under one name, both count', async () => {
  worker({ when: 2 * MINUTE })
  worker({ when: 3 * MINUTE })
  await advanceTo(6.5)
  expect(minutes()).toEqual([2, 3, 4, 6])
})

it('a schedule that has ended lets the process exit', async () => {
  const { process } = worker({ when: new Cron(new Date(MIDNIGHT + MINUTE)) })
  await advanceTo(2)
  expect([minutes(), process.keepsAlive]).toEqual([[1], false])
})

it.each([
  ['cron', { when: '5m' }],
  ['when', { when: 0 }],
  ['when', { when: null }],
  ['when.nextRun', { when: { nextRun: () => 5 } }],
  ['when.nextRun', { when: { nextRun: () => new Date(0) } }],
  ['maxLateMs', { maxLateMs: -1 }],
  ['restartInterrupted', { restartInterrupted: 'yes' }],
  ['timezone', { timezone: 'UTC' }],
])('schedule throws at once for a wrong %s', (option, options) => {
  expect(() => worker(options as never)).toThrow(expect.objectContaining({ option }))
})
