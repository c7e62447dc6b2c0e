// `runIfNew` starts one run as soon as a schedule is first deployed. The tests run in virtual time, from midnight.
import { beforeEach, expect, it } from 'vitest'
import type { ScheduleOptions } from '../../../src/index.js'
import type { Node } from '../cluster.js'
import { MIDNIGHT } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND } from '../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './each/tenant-cluster.js'

let cluster: ObservedCluster
/** The scheduled time of each start, in whole minutes after midnight. */
let startedMinutes: number[]
beforeEach(async () => {
  cluster = new ObservedCluster()
  startedMinutes = []
  await cluster.advanceTo(10 * MINUTE)
})

function startWorker(options: ScheduleOptions = { runIfNew: true }, work = () => {}): Node {
  const node = cluster.start()
  node.leases.schedule('job', HOUR, options, ({ scheduledFor }) => {
    startedMinutes.push(Math.floor(msSinceMidnight(scheduledFor) / MINUTE))
    work()
  })
  return node
}

const stopWorker = ({ leases }: Node) => cluster.advanceUntilSettled(leases.close())

it('one of three processes runs immediately, a deploy does not repeat it, and later runs keep their times', async () => {
  const workers = [startWorker(), startWorker(), startWorker()]
  await cluster.advance(SECOND)
  expect(startedMinutes).toEqual([10])

  for (const worker of workers) await stopWorker(worker)
  startWorker()
  await cluster.advanceTo(2.5 * HOUR)

  expect(startedMinutes).toEqual([10, 60, 120])
  expect(await cluster.readProblems()).toEqual([])
})

it('a schedule that is stored but has never run counts as new', async () => {
  startWorker({})
  await cluster.advanceTo(20 * MINUTE)
  expect(startedMinutes).toEqual([])

  startWorker()
  await cluster.advanceTo(30 * MINUTE)
  expect(startedMinutes).toEqual([20])
})

it('adding the option to a schedule that has run starts nothing', async () => {
  startWorker({})
  await cluster.advanceTo(70 * MINUTE)

  startWorker()
  await cluster.advanceTo(80 * MINUTE)

  expect(startedMinutes).toEqual([60])
})

it('a first run that fails is not repeated by the next process', async () => {
  startWorker({ runIfNew: true }, () => {
    throw new Error('broken')
  })
  await cluster.advanceTo(20 * MINUTE)

  startWorker()
  await cluster.advanceTo(30 * MINUTE)

  expect(startedMinutes).toEqual([10])
})

it('a pause delays the first run', async () => {
  startWorker({})
  await cluster.advance(SECOND)
  await cluster.operate('pause')
  startWorker()
  await cluster.advanceTo(20 * MINUTE)
  expect(startedMinutes).toEqual([])

  await cluster.operate('resume')
  await cluster.advanceTo(30 * MINUTE)
  expect(startedMinutes).toEqual([20])
})

it('a pending manual run serves as the first run', async () => {
  const worker = startWorker({})
  await cluster.advance(SECOND)
  await stopWorker(worker)
  await cluster.operate('runNow')
  await cluster.advanceTo(20 * MINUTE)

  startWorker()
  await cluster.advanceTo(30 * MINUTE)

  expect(startedMinutes).toEqual([10])
})

it('forget makes a schedule new again', async () => {
  const worker = startWorker()
  await cluster.advance(SECOND)
  await stopWorker(worker)
  await cluster.operate('forget')
  await cluster.advanceTo(20 * MINUTE)

  startWorker()
  await cluster.advanceTo(30 * MINUTE)

  expect(startedMinutes).toEqual([10, 20])
})

it('a row gets no run before its startsAt', async () => {
  const tenants = new TenantCluster()
  tenants.list = () => [{ id: 1, everyMs: HOUR, startsAt: new Date(MIDNIGHT + 9 * MINUTE) }]
  tenants.startWorker({ runIfNew: true })

  await tenants.advanceTo(15 * MINUTE)

  expect(tenants.scheduledMinutes(1)).toEqual([9])
})

it('a row that is edited from a future startsAt to a pattern gets its first run', async () => {
  const tenants = new TenantCluster()
  tenants.list = () => [{ id: 1, everyMs: HOUR, startsAt: new Date(MIDNIGHT + 9 * HOUR) }]
  tenants.startWorker({ runIfNew: true })
  await tenants.advanceTo(2 * MINUTE)

  tenants.list = () => [{ id: 1, cron: HOURLY_AT_10 }]
  await tenants.advanceTo(5 * MINUTE)

  expect(tenants.scheduledMinutes(1)).toEqual([2])
})

it('scheduleEach gives each new row a first run, within its limit', async () => {
  const tenants = new TenantCluster()
  tenants.upsertEntries(HOURLY_AT_10, 1, 2, 3)
  for (let count = 0; count < 2; count++) tenants.startWorker({ runIfNew: true, limit: 1 })
  await tenants.advanceTo(5 * MINUTE)

  tenants.upsertEntries(HOURLY_AT_10, 4)
  tenants.upsertEntries('12 * * * *', 3)
  await tenants.advanceTo(15 * MINUTE)

  expect([1, 2, 3, 4].map((id) => tenants.scheduledMinutes(id))).toEqual([
    [0, 10],
    [0, 10],
    [0, 12],
    [5, 10],
  ])
  expect(tenants.peakConcurrency).toBe(1)
  expect(tenants.warningEvents).toEqual([])
})

it('a value that is not a boolean is rejected', () => {
  expect(() => startWorker({ runIfNew: 'false' as never })).toThrow('runIfNew')
})
