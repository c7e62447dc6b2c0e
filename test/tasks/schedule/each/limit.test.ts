// The `limit` of `scheduleEach`, in virtual time. Six entries are due at 00:10, and each run takes two minutes.
import { beforeEach, describe, expect, it } from 'vitest'
import { fixed, type LeaseEvent, type OperatorClient, scheduleEach } from '../../../../src/index.js'
import { HealthReader } from '../../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../../src/tasks/health/problems.js'
import type { FaultyCall } from '../../../../src/testing/index.js'
import { DAY, getClientContext, HOUR, MINUTE, SECOND, sleepOn } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const IDS = [1, 2, 3, 4, 5, 6]
const DAILY = '10 0 * * *'
let world: TenantCluster
beforeEach(() => {
  world = new TenantCluster()
  world.upsertEntries(DAILY, ...IDS)
  world.runMs = 2 * MINUTE
})

const waiting = () => IDS.filter((id) => world.scheduledMinutes(id).length === 0)
const last = () => waiting().at(-1) ?? expect.unreachable()
const troubles = () => world.warningEvents.map((event) => `${event.type} ${Object(event).key}`)
const countFor = (key: string, calls: readonly FaultyCall[]) =>
  calls.filter(({ request }) => JSON.stringify(request).includes(key)).length
const expectEachRanOnce = () => expect(IDS.map((id) => world.scheduledMinutes(id))).toEqual(IDS.map(() => [10]))

describe('the limit', () => {
  it('bounds the working runs of three processes, and waiting uses up neither maxHoldMs nor maxLateMs', async () => {
    for (let count = 0; count < 3; count++) world.startWorker({ limit: 2, maxHoldMs: 2.5 * MINUTE, maxLateMs: 0 })
    await world.advanceTo(10 * MINUTE)
    expect(await world.watchProblems(6.1 * MINUTE, 10 * SECOND)).toEqual([''])
    expectEachRanOnce()
    expect([world.peakConcurrency, world.activeRuns, world.warningEvents]).toEqual([2, [], []])
    expect((await world.listKeys()).filter((key) => !key.endsWith('#last'))).toEqual([])
  })

  it.each([1, 2])(
    "holds in %d processes, whatever the client's options for waiting and holding are",
    async (processes) => {
      const client = {
        maxLocalWaiters: 0,
        waitMs: 0,
        retry: () => null,
        maxHoldMs: MINUTE,
        minHoldMs: MINUTE,
        renew: false,
      }
      for (let count = 0; count < processes; count++)
        world.startWorker({ limit: 2, maxHoldMs: HOUR, renew: true }, client)
      await world.advanceTo(16.1 * MINUTE)
      expectEachRanOnce()
      expect([world.peakConcurrency, world.activeRuns, world.warningEvents]).toEqual([2, [], []])
    },
  )

  it('lets many short runs share the permits, and leaves each of two processes a part of them', async () => {
    world.upsertEntries(DAILY, ...Array(200).keys())
    world.runMs = 50
    const workers = [world.startWorker({ limit: 4 }), world.startWorker({ limit: 4 })]
    await world.advanceTo(10 * MINUTE + 4 * SECOND)
    expect([world.runs.length, world.peakConcurrency]).toEqual([200, 4])
    expect(new Set(world.runs.map(({ holder }) => holder)).size).toBe(2)
    const calls = workers.flatMap(({ network }) => network.calls)
    expect(countFor('sync#permits', calls)).toBeLessThan(100)
  })

  it('above 1 is refused at the call on a store without semaphores', () => {
    world.store = { ...world.store, capabilities: { ...world.store.capabilities, limit: false } }
    for (const method of ['acquire', 'renew', 'release', 'withdraw', 'close']) Object(world.store)[method] ??= () => {}
    expect(() => world.startWorker({ limit: 2 })).toThrow(/limit must be 1 on the memory store/)
  })

  it('also applies to the restart that follows the record of a crash', async () => {
    const first = world.startWorker({ limit: 2, restartInterrupted: true })
    await world.advanceTo(10.5 * MINUTE)
    world.startWorker({ limit: 2, restartInterrupted: true })
    world.crash(first)
    await world.advanceTo(20 * MINUTE)
    expect([world.runs.length, world.peakConcurrency, world.activeRuns]).toEqual([8, 2, []])
  })

  it('interrupts a run whose permit is lost', async () => {
    world.startWorker({ limit: 2 })
    await world.advanceTo(10.5 * MINUTE)
    await world.advanceUntilSettled(world.operator.revoke('sync#permits'))
    await world.advance(20 * SECOND)
    expect(world.runs.map(({ end }) => end)).toEqual(['aborted', 'aborted', undefined, undefined])
    expect(world.warningEvents.filter(({ type }) => type === 'run-interrupted')).toMatchObject(
      Array(2).fill({ because: 'lease-ended' }),
    )
  })

  it('keeps a run from working if its permit is lost while its start is being recorded', async () => {
    world.removeEntries(2, 3, 4, 5, 6)
    const { network } = world.startWorker({ limit: 1, renewEveryMs: SECOND })
    await world.advanceTo(9 * MINUTE)
    network.next('acquire', {}, {}, { delayAfterMs: 1.8 * SECOND }) // the permit, the lease and the start
    await world.advanceTo(10 * MINUTE + 100)
    await world.advanceUntilSettled(world.operator.revoke('sync#permits', { force: true }))
    await world.advanceTo(11 * MINUTE)
    expect([world.runs, troubles()]).toEqual([[], expect.arrayContaining(['run-skipped sync:1'])])
  })

  it('gives the permit of a run that reaches maxHoldMs to the next entry', async () => {
    world.runMs = DAY
    world.startWorker({ limit: 2, maxHoldMs: MINUTE })
    await world.advanceTo(14 * MINUTE)
    expectEachRanOnce()
  })

  it('lets a run finish at close with finishOnShutdown, and starts no waiting run', async () => {
    world.runMs = 5 * SECOND
    const { leases } = world.startWorker({ limit: 2, finishOnShutdown: true })
    await world.advanceTo(10 * MINUTE + SECOND)
    await world.advanceUntilSettled(leases.close())
    expect([world.runs.map(({ end }) => end), world.warningEvents]).toEqual([['finished', 'finished'], []])
    expect(await world.listKeys()).not.toContain('sync#permits')
  })

  it('does not let a failed run keep its permit until its next attempt', async () => {
    world.runMs = SECOND
    world.shouldFail = () => true
    world.startWorker({ limit: 1, retryFailed: fixed({ delayMs: MINUTE, maxAttempts: 2 }) })
    await world.advanceTo(10.5 * MINUTE)
    expectEachRanOnce()
    await world.advanceTo(15 * MINUTE)
    expect([world.runs.length, world.peakConcurrency]).toEqual([12, 1])
  })
})

describe('a run that waits for a permit', () => {
  it.each(['shutdown', 'crash'])('is started by another process after a %s, without a warning', async (how) => {
    const first = world.startWorker({ limit: 2 })
    await world.advanceTo(11 * MINUTE)
    const cut = world.activeRuns.map(({ id }) => `run-interrupted sync:${id}`)
    if (how === 'crash') world.crash(first)
    else await world.advanceUntilSettled(first.leases.close())
    world.startWorker({ limit: 2 })
    await world.advanceTo(20 * MINUTE)
    expectEachRanOnce()
    expect(troubles().sort()).toEqual(cut.sort())
  })

  it.each(['0 12 * * *', '*/5 * * * *', '*/30 10-11 0 * * *'])('survives an edit to %s', async (cron) => {
    for (let count = 0; count < 2; count++) world.startWorker({ limit: 2, maxLateMs: 0 })
    await world.advanceTo(13 * MINUTE)
    const id = last()
    world.upsertEntries(cron, id)
    await world.advanceTo(14.5 * MINUTE)
    expect([world.scheduledMinutes(id), world.warningEvents]).toEqual([[10], []])
  })

  it('survives an edit and then a deploy', async () => {
    const first = world.startWorker({ limit: 2 })
    await world.advanceTo(11 * MINUTE)
    const id = last()
    world.upsertEntries('0 12 * * *', id)
    await world.advanceTo(11.5 * MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    world.startWorker({ limit: 2 })
    await world.advanceTo(20 * MINUTE)
    expect([world.scheduledMinutes(id), troubles().filter((line) => line.endsWith(`:${id}`))]).toEqual([[10], []])
    expect((await world.readScheduleDetails(id))?.pattern).toBe('0 12 * * *')
  })

  it.each(['removal', 'pause'])('is dropped by a %s, without an event', async (how) => {
    for (let count = 0; count < 2; count++) world.startWorker({ limit: 2 })
    await world.advanceTo(11 * MINUTE)
    const id = last()
    if (how === 'removal') world.removeEntries(id)
    else await world.operate('pause', `sync:${id}`)
    await world.advanceTo(13 * MINUTE)
    if (how === 'pause') await world.operate('resume', `sync:${id}`)
    await world.advanceTo(20 * MINUTE)
    expect([waiting(), world.warningEvents, await world.readProblems()]).toEqual([[id], [], []])
  })

  it('leaves the queue when its entry is removed, so that the next entry gets the permit', async () => {
    world.upsertEntries('11 0 * * *', 'next')
    world.startWorker({ limit: 1 })
    await world.advanceTo(10.5 * MINUTE)
    world.removeEntries(...waiting())
    await world.advanceTo(12.5 * MINUTE)
    expect(world.activeRuns).toMatchObject([{ id: 'next' }])
  })

  it('is dropped by a pause that comes just before its permit', async () => {
    world.removeEntries(3, 4, 5, 6)
    world.startWorker({ limit: 1 })
    await world.advanceTo(12 * MINUTE - SECOND)
    const [id = 0] = waiting()
    await world.operate('pause', `sync:${id}`)
    await world.advanceTo(20 * MINUTE)
    expect([world.runs.length, (await world.readScheduleDetails(id))?.runs]).toEqual([1, []])
  })

  it('gives way to a later time, also across an edit, and the others are reported as skipped', async () => {
    world.removeEntries(...IDS)
    world.upsertEntries(DAILY, 'long')
    world.upsertEntries('11-13 0 * * *', 'short')
    world.runMs = 5 * MINUTE
    world.startWorker({ limit: 1, maxLateMs: 0 })
    await world.advanceTo(14 * MINUTE)
    world.upsertEntries('0 12 * * *', 'short')
    await world.advanceTo(16 * MINUTE)
    expect(world.scheduledMinutes('short')).toEqual([13])
    expect(troubles()).toEqual(['run-skipped sync:short', 'run-skipped sync:short'])
  })

  it('is reported as skipped by a process that comes up after maxLateMs, and still starts in the other', async () => {
    world.startWorker({ limit: 2, maxLateMs: MINUTE })
    await world.advanceTo(13 * MINUTE)
    world.startWorker({ limit: 2, maxLateMs: MINUTE })
    await world.advanceTo(20 * MINUTE)
    expectEachRanOnce()
    expect(world.warningEvents).toMatchObject(Array(2).fill({ type: 'run-skipped' }))
  })

  it('does not excuse later times once another process has started it', async () => {
    world.removeEntries(...IDS)
    world.upsertEntries('10,15 0 * * *', 1)
    world.runMs = DAY
    const workers = [world.startWorker({ limit: 2, maxLateMs: 0 }), world.startWorker({ limit: 2, maxLateMs: 0 })]
    await world.advanceTo(20 * MINUTE)
    world.crash(workers.find(({ name }) => name === world.runs[0]?.holder) ?? expect.unreachable())
    await world.advanceTo(25 * MINUTE)
    expect(world.scheduledMinutes(1)).toEqual([10])
  })

  it('costs no more requests than an idle schedule', async () => {
    world.runMs = DAY
    const { network } = world.startWorker({ limit: 1 })
    await world.advanceTo(11 * MINUTE)
    const before = network.calls.length
    await world.advance(5 * MINUTE)
    const key = `sync:${last()}`
    expect(countFor(key, network.calls.slice(before))).toBe(24)
  })

  it('shows as missed after an hour, and the permits are never stuck', async () => {
    world.runMs = DAY
    for (let count = 0; count < 2; count++) world.startWorker({ limit: 1, ttlMs: 10 * MINUTE })
    await world.advanceTo(69 * MINUTE)
    const reader = new HealthReader(getClientContext(world.observer))
    for (const prefix of ['', 'sync', 'sync:', `sync:${last()}`])
      expect(
        detectProblems(await world.advanceUntilSettled(reader.readAndWatchStuckKeys({ prefix }, MINUTE, 2 * SECOND))),
      ).toEqual([])
    await world.advanceTo(71 * MINUTE)
    expect(await world.readProblems()).toEqual(
      Array(5).fill(expect.stringMatching(/^Run missed.*waiting for a concurrency slot/)),
    )
  })

  it('shows as missed when no permit is in use', async () => {
    const only = world.startWorker({ limit: 2 })
    await world.advanceTo(11 * MINUTE)
    await world.advanceUntilSettled(only.leases.close())
    await world.advance(SECOND)
    expect(await world.readProblems()).toEqual(
      Array(4).fill(expect.stringMatching(/^Run missed.*no process has started/)),
    )
  })
})

describe('a further attempt or a restart that waits for a permit', () => {
  beforeEach(() => {
    world.removeEntries(...IDS)
    world.upsertEntries(HOURLY_AT_10, 'failing')
    world.upsertEntries('13 0 * * *', 'long')
    world.shouldFail = ({ id }) => id === 'failing'
  })
  const options = { limit: 1, retryFailed: fixed({ delayMs: 2 * MINUTE, maxAttempts: 2 }) }

  it('is no problem, causes no extra requests, and is started by the next process', async () => {
    const first = world.startWorker(options)
    await world.advanceTo(12.5 * MINUTE)
    world.runMs = HOUR
    await world.advanceTo(14.5 * MINUTE)
    const before = first.network.calls.length
    expect(await world.watchProblems(10 * MINUTE, 30 * SECOND)).toEqual([''])
    expect(first.network.calls.length - before).toBeLessThan(200)
    world.runMs = SECOND
    await world.advanceUntilSettled(first.leases.close())
    world.startWorker(options)
    await world.advance(MINUTE)
    expect(world.scheduledMinutes('failing')).toEqual([10, 10])
  })

  it('is given up for the next scheduled time', async () => {
    world.startWorker(options)
    await world.advanceTo(12.5 * MINUTE)
    world.runMs = HOUR
    await world.advanceTo(74 * MINUTE)
    expect(world.scheduledMinutes('failing')).toEqual([10, 70])
    expect(troubles()).toEqual(['work-failed sync:failing', 'run-given-up sync:failing'])
  })

  it('is followed by a time that has passed during its wait, however late that time is', async () => {
    world.rows = []
    world.upsertEntries('1,4 * * * *', 'short')
    world.upsertEntries('2 * * * *', 'long')
    world.runMs = 4 * MINUTE
    world.startWorker({ limit: 1, maxLateMs: 10 * SECOND, restartInterrupted: true })
    await world.advanceTo(2 * MINUTE + 10 * SECOND)
    await world.advanceUntilSettled(world.operator.revoke('sync:short', { force: true }))
    await world.advanceTo(5 * MINUTE)
    expect(world.activeRuns).toMatchObject([{ id: 'long' }])
    world.runMs = SECOND
    await world.advanceTo(8 * MINUTE)
    expect(world.scheduledMinutes('short')).toEqual([1, 1, 4])
  })

  it('is not taken for a run that a shutdown has left unfinished', async () => {
    world.upsertEntries(DAILY, 'failing', 'long')
    world.runMs = 20 * MINUTE
    const first = world.startWorker(options)
    await world.advanceTo(11 * MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    // The entry that has not run yet gets the permit first.
    const others = world.rows.filter(({ id }) => world.scheduledMinutes(id).length === 0)
    world.startWorker({ ...options, list: () => (world.runs.length === 1 ? others : world.rows) })
    await world.advance(SECOND)
    world.startWorker(options)
    expect(await world.watchProblems(10 * MINUTE, 30 * SECOND)).toEqual([''])
  })
})

describe('an entry whose runs are requested one after another', () => {
  /** Counts the runs of a job that keeps failing for half a minute. Its own worker requests a run after each failure. */
  async function failingRuns(options: { limit?: number }, retry: boolean): Promise<number> {
    const tenants = new TenantCluster()
    tenants.upsertEntries('1 * * * *', 1)
    tenants.runMs = 100
    tenants.shouldFail = () => true
    const onEvent = ({ type }: LeaseEvent): void => {
      if (type === 'work-failed') void (leases as OperatorClient).runNow('sync:1', { retry })
    }
    const { leases } = tenants.startWorker(options, { onEvent })
    await tenants.advanceTo(1.5 * MINUTE)
    return tenants.runs.length
  }

  it.each([true, false])('backs off after failures, with a limit as without one (retry: %s)', async (retry) => {
    expect([await failingRuns({}, retry), await failingRuns({ limit: 3 }, retry)]).toEqual([11, 11])
  })

  it('keeps its pace while the runs succeed', async () => {
    const node = world.start()
    let runs = 0
    scheduleEach(node.leases, 'sync', { list: () => [{ id: 1, cron: '1 * * * *' }], limit: 3 }, async () => {
      runs++
      await sleepOn(node, SECOND)
      await world.operator.runNow('sync:1')
    })
    await world.advanceUntil(() => runs === 2) // the first request waits for a poll
    // Each run takes a second, and is followed by the shortest pause of 250 ms.
    expect(await world.advanceUntil(() => runs === 12)).toBeLessThan(13 * SECOND)
  })
})

it('a time that is missed in an outage is not blamed on the limit, although its entry waited for a permit', async () => {
  world.removeEntries(...IDS)
  world.upsertEntries('*/10 * * * *', 1, 2)
  const { network } = world.startWorker({ limit: 1 })
  await world.advanceTo(11 * MINUTE)
  const waiter = world.scheduledMinutes(1).includes(10) ? 2 : 1
  network.always('inspect', { dropBefore: 'error' })
  await world.advanceTo(21 * MINUTE)
  network.heal()
  await world.advanceTo(29 * MINUTE)
  const skipped = world.warningEvents.filter((event) => event.type === 'run-skipped' && event.key === `sync:${waiter}`)
  expect([world.scheduledMinutes(waiter), skipped]).toMatchObject([[20], [{ because: 'store-failed' }]])
})
