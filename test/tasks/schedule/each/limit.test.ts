// The `limit` option of `scheduleEach` caps concurrent runs across all processes: each run needs a permit from the
// semaphore `sync#permits`. Time is virtual. By default, six entries are due at 00:10, and each run takes two minutes.
import { beforeEach, describe, expect, it } from 'vitest'
import { fixed, type LeaseEvent, type Leases, scheduleEach } from '../../../../src/index.js'
import { HealthReader } from '../../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../../src/tasks/health/problems.js'
import type { FaultyCall } from '../../../../src/testing/index.js'
import { DAY, getClientContext, HOUR, MINUTE, SECOND, sleepOn } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const IDS = [1, 2, 3, 4, 5, 6]
const DAILY_AT_00_10 = '10 0 * * *'
const DAILY_AT_NOON = '0 12 * * *'
/** The result of `watchProblems` if none of its reads found a problem. */
const NEVER_A_PROBLEM = ['']

let cluster: TenantCluster
beforeEach(() => {
  cluster = new TenantCluster()
  cluster.upsertEntries(DAILY_AT_00_10, ...IDS)
  cluster.runMs = 2 * MINUTE
})

const unstartedIds = () => IDS.filter((id) => cluster.scheduledMinutes(id).length === 0)
const lastUnstartedId = () => unstartedIds().at(-1) ?? expect.unreachable()
/** The type and key of each warning event, such as `run-skipped sync:1`. */
const warningSummaries = () => cluster.warningEvents.map((event) => `${event.type} ${Object(event).key}`)
const countCallsForKey = (key: string, calls: readonly FaultyCall[]) =>
  calls.filter(({ request }) => JSON.stringify(request).includes(key)).length
const expectEachEntryRanOnce = () => expect(IDS.map((id) => cluster.scheduledMinutes(id))).toEqual(IDS.map(() => [10]))

describe('the limit of a schedule set', () => {
  it('caps the runs of three processes, and the wait counts towards neither maxHoldMs nor maxLateMs', async () => {
    for (let count = 0; count < 3; count++) cluster.startWorker({ limit: 2, maxHoldMs: 2.5 * MINUTE, maxLateMs: 0 })
    await cluster.advanceTo(10 * MINUTE)

    // Six runs, two at a time, take six minutes.
    expect(await cluster.watchProblems(6.1 * MINUTE, 10 * SECOND)).toEqual(NEVER_A_PROBLEM)

    expectEachEntryRanOnce()
    expect(cluster.peakConcurrency).toBe(2)
    expect(cluster.activeRuns).toEqual([])
    expect(cluster.warningEvents).toEqual([])
    // Every lease and permit is released, so only the progress records remain.
    expect((await cluster.listKeys()).filter((key) => !key.endsWith('#last'))).toEqual([])
  })

  it.each([1, 2])(
    "works in %d processes whose clients' default options forbid waiting, renewing and long holds",
    async (processCount) => {
      const clientOptions = {
        maxLocalWaiters: 0,
        waitMs: 0,
        retry: () => null,
        maxHoldMs: MINUTE,
        minHoldMs: MINUTE,
        renew: false,
      }

      for (let count = 0; count < processCount; count++)
        cluster.startWorker({ limit: 2, maxHoldMs: HOUR, renew: true }, clientOptions)
      await cluster.advanceTo(16.1 * MINUTE)

      expectEachEntryRanOnce()
      expect(cluster.peakConcurrency).toBe(2)
      expect(cluster.activeRuns).toEqual([])
      expect(cluster.warningEvents).toEqual([])
    },
  )

  it('lets 200 short runs reuse permits without a store call for each, and both processes get permits', async () => {
    cluster.upsertEntries(DAILY_AT_00_10, ...Array(200).keys())
    cluster.runMs = 50

    const workers = [cluster.startWorker({ limit: 4 }), cluster.startWorker({ limit: 4 })]
    await cluster.advanceTo(10 * MINUTE + 4 * SECOND)

    expect(cluster.runs).toHaveLength(200)
    expect(cluster.peakConcurrency).toBe(4)
    expect(new Set(cluster.runs.map(({ holder }) => holder)).size).toBe(2)
    const calls = workers.flatMap(({ network }) => network.calls)
    expect(countCallsForKey('sync#permits', calls)).toBeLessThan(100)
  })

  it('makes scheduleEach throw if it is above 1 on a store without semaphores', () => {
    cluster.store = { ...cluster.store, capabilities: { ...cluster.store.capabilities, limit: false } }

    expect(() => cluster.startWorker({ limit: 2 })).toThrow(/limit must be 1 on the memory store/)
  })

  it('also applies to runs that restart after a crash', async () => {
    const firstWorker = cluster.startWorker({ limit: 2, restartInterrupted: true })
    await cluster.advanceTo(10.5 * MINUTE)
    cluster.startWorker({ limit: 2, restartInterrupted: true })

    cluster.crash(firstWorker)
    await cluster.advanceTo(20 * MINUTE)

    expect(cluster.runs).toHaveLength(8) // six runs and two restarts
    expect(cluster.peakConcurrency).toBe(2)
    expect(cluster.activeRuns).toEqual([])
  })

  it('interrupts the runs whose permits are revoked, and starts the next ones', async () => {
    cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(10.5 * MINUTE)

    await cluster.advanceUntilSettled(cluster.operator.revoke('sync#permits'))
    await cluster.advance(20 * SECOND)

    expect(cluster.runs.map(({ end }) => end)).toEqual(['aborted', 'aborted', undefined, undefined])
    expect(cluster.warningEvents.filter(({ type }) => type === 'run-interrupted')).toMatchObject(
      Array(2).fill({ because: 'lease-ended' }),
    )
  })

  it('skips a run whose permit is lost while its start is being recorded', async () => {
    cluster.removeEntries(2, 3, 4, 5, 6)
    const { network } = cluster.startWorker({ limit: 1, renewEveryMs: SECOND })
    await cluster.advanceTo(9 * MINUTE)

    // The next three acquires are for the permit, the lease and the record of the start. The last response is delayed
    // until a renewal has found that the permit was revoked.
    network.next('acquire', {}, {}, { delayAfterMs: 1.8 * SECOND })
    await cluster.advanceTo(10 * MINUTE + 100)
    await cluster.advanceUntilSettled(cluster.operator.revoke('sync#permits', { force: true }))
    await cluster.advanceTo(11 * MINUTE)

    expect(cluster.runs).toEqual([])
    expect(warningSummaries()).toContain('run-skipped sync:1')
  })

  it('gives the permit of a run that reaches maxHoldMs to the next entry', async () => {
    cluster.runMs = DAY

    cluster.startWorker({ limit: 2, maxHoldMs: MINUTE })
    await cluster.advanceTo(14 * MINUTE)

    expectEachEntryRanOnce()
  })

  it('lets runs with finishOnShutdown finish during close(), and starts no waiting run', async () => {
    cluster.runMs = 5 * SECOND
    const { leases } = cluster.startWorker({ limit: 2, finishOnShutdown: true })
    await cluster.advanceTo(10 * MINUTE + SECOND)

    await cluster.advanceUntilSettled(leases.close())

    expect(cluster.runs.map(({ end }) => end)).toEqual(['finished', 'finished'])
    expect(cluster.warningEvents).toEqual([])
    expect(await cluster.listKeys()).not.toContain('sync#permits')
  })

  it('frees the permit of a failed run between its attempts', async () => {
    cluster.runMs = SECOND
    cluster.shouldFail = () => true
    cluster.startWorker({ limit: 1, retryFailed: fixed({ delayMs: MINUTE, maxAttempts: 2 }) })

    // No second attempt is due yet.
    await cluster.advanceTo(10.5 * MINUTE)
    expectEachEntryRanOnce()

    await cluster.advanceTo(15 * MINUTE)
    expect(cluster.runs).toHaveLength(12)
    expect(cluster.peakConcurrency).toBe(1)
  })
})

describe('a run that waits for a permit', () => {
  it.each(['shutdown', 'crash'])('is started by another process after a %s, without a warning', async (ending) => {
    const firstWorker = cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(11 * MINUTE)
    // Only the two runs in progress may cause warnings.
    const expectedWarnings = cluster.activeRuns.map(({ id }) => `run-interrupted sync:${id}`)

    if (ending === 'crash') cluster.crash(firstWorker)
    else await cluster.advanceUntilSettled(firstWorker.leases.close())
    cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(20 * MINUTE)

    expectEachEntryRanOnce()
    expect(warningSummaries().sort()).toEqual(expectedWarnings.sort())
  })

  it.each([DAILY_AT_NOON, '*/5 * * * *', '*/30 10-11 0 * * *'])(
    'still starts after its pattern is edited to %s',
    async (cron) => {
      for (let count = 0; count < 2; count++) cluster.startWorker({ limit: 2, maxLateMs: 0 })
      await cluster.advanceTo(13 * MINUTE)
      const id = lastUnstartedId()

      cluster.upsertEntries(cron, id)
      await cluster.advanceTo(14.5 * MINUTE)

      expect(cluster.scheduledMinutes(id)).toEqual([10])
      expect(cluster.warningEvents).toEqual([])
    },
  )

  it('still starts after an edit that is followed by a deploy', async () => {
    const firstWorker = cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(11 * MINUTE)
    const id = lastUnstartedId()

    cluster.upsertEntries(DAILY_AT_NOON, id)
    await cluster.advanceTo(11.5 * MINUTE)
    await cluster.advanceUntilSettled(firstWorker.leases.close())
    cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(20 * MINUTE)

    expect(cluster.scheduledMinutes(id)).toEqual([10])
    expect(warningSummaries().filter((line) => line.endsWith(`:${id}`))).toEqual([])
    expect((await cluster.readScheduleDetails(id))?.pattern).toBe(DAILY_AT_NOON)
  })

  it.each(['removal', 'pause'])('is cancelled by a %s of its entry, without an event or a problem', async (action) => {
    for (let count = 0; count < 2; count++) cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(11 * MINUTE)
    const id = lastUnstartedId()

    if (action === 'removal') cluster.removeEntries(id)
    else await cluster.operate('pause', `sync:${id}`)
    await cluster.advanceTo(13 * MINUTE)
    if (action === 'pause') await cluster.operate('resume', `sync:${id}`)
    await cluster.advanceTo(20 * MINUTE)

    expect(unstartedIds()).toEqual([id])
    expect(await cluster.readProblems()).toEqual([])
    expect(cluster.warningEvents).toEqual([])
  })

  it('leaves the queue when its entry is removed, so that the next entry gets the permit', async () => {
    cluster.upsertEntries('11 0 * * *', 'next')
    cluster.startWorker({ limit: 1 })
    await cluster.advanceTo(10.5 * MINUTE)

    cluster.removeEntries(...unstartedIds())
    await cluster.advanceTo(12.5 * MINUTE)

    expect(cluster.activeRuns).toMatchObject([{ id: 'next' }])
  })

  it('is cancelled by a pause that comes a second before its permit', async () => {
    cluster.removeEntries(3, 4, 5, 6)
    cluster.startWorker({ limit: 1 })
    await cluster.advanceTo(12 * MINUTE - SECOND)
    const [waitingId = 0] = unstartedIds()

    await cluster.operate('pause', `sync:${waitingId}`)
    await cluster.advanceTo(20 * MINUTE)

    expect(cluster.runs).toHaveLength(1)
    expect((await cluster.readScheduleDetails(waitingId))?.runs).toEqual([])
  })

  it('is reported as skipped when a later run replaces it, even if the pattern is then edited', async () => {
    // `long` holds the only permit from 00:10 to 00:15. Meanwhile, `short` is due at 00:11, 00:12 and 00:13.
    cluster.removeEntries(...IDS)
    cluster.upsertEntries(DAILY_AT_00_10, 'long')
    cluster.upsertEntries('11-13 0 * * *', 'short')
    cluster.runMs = 5 * MINUTE
    cluster.startWorker({ limit: 1, maxLateMs: 0 })
    await cluster.advanceTo(14 * MINUTE)

    cluster.upsertEntries(DAILY_AT_NOON, 'short')
    await cluster.advanceTo(16 * MINUTE)

    expect(cluster.scheduledMinutes('short')).toEqual([13])
    expect(warningSummaries()).toEqual(['run-skipped sync:short', 'run-skipped sync:short'])
  })

  it('still starts, although a second process that comes up after maxLateMs reports it as skipped', async () => {
    cluster.startWorker({ limit: 2, maxLateMs: MINUTE })
    await cluster.advanceTo(13 * MINUTE) // two runs are still waiting

    cluster.startWorker({ limit: 2, maxLateMs: MINUTE })
    await cluster.advanceTo(20 * MINUTE)

    expectEachEntryRanOnce()
    expect(cluster.warningEvents).toMatchObject(Array(2).fill({ type: 'run-skipped' }))
  })

  it('no longer exempts later runs from maxLateMs once another process has started it', async () => {
    // Both processes queue for the run of 00:10. One of them starts it, and is still busy when 00:15 passes.
    cluster.removeEntries(...IDS)
    cluster.upsertEntries('10,15 0 * * *', 1)
    cluster.runMs = DAY
    const workers = [cluster.startWorker({ limit: 2, maxLateMs: 0 }), cluster.startWorker({ limit: 2, maxLateMs: 0 })]
    await cluster.advanceTo(20 * MINUTE)

    // If the other process still counted as waiting, it would now start the run of 00:15.
    const busyWorker = workers.find(({ name }) => name === cluster.runs[0]?.holder) ?? expect.unreachable()
    cluster.crash(busyWorker)
    await cluster.advanceTo(25 * MINUTE)

    expect(cluster.scheduledMinutes(1)).toEqual([10])
  })

  it('costs no more store calls than an idle schedule', async () => {
    cluster.runMs = DAY
    const { network } = cluster.startWorker({ limit: 1 })
    await cluster.advanceTo(11 * MINUTE)
    const callsBefore = network.calls.length

    await cluster.advance(5 * MINUTE)

    // An idle schedule reads its two records every 25 seconds.
    const waitingKey = `sync:${lastUnstartedId()}`
    expect(countCallsForKey(waitingKey, network.calls.slice(callsBefore))).toBe(24)
  })

  it('shows as "Run missed" only after an hour, and the busy semaphore does not show as a stuck key', async () => {
    cluster.runMs = DAY
    for (let count = 0; count < 2; count++) cluster.startWorker({ limit: 1, ttlMs: 10 * MINUTE })

    await cluster.advanceTo(69 * MINUTE)
    const reader = new HealthReader(getClientContext(cluster.observer))
    // The last two prefixes do not match `sync#permits`, but the reader must still take it into account.
    for (const prefix of ['', 'sync', 'sync:', `sync:${lastUnstartedId()}`]) {
      const health = await cluster.advanceUntilSettled(reader.readAndWatchStuckKeys({ prefix }, MINUTE, 2 * SECOND))
      expect(detectProblems(health)).toEqual([])
    }

    await cluster.advanceTo(71 * MINUTE)
    expect(await cluster.readProblems()).toEqual(
      Array(5).fill(expect.stringMatching(/^Run missed.*waiting for a concurrency slot/)),
    )
  })

  it('shows as "Run missed" without that hour of grace if no permit is in use', async () => {
    const onlyWorker = cluster.startWorker({ limit: 2 })
    await cluster.advanceTo(11 * MINUTE)

    await cluster.advanceUntilSettled(onlyWorker.leases.close())
    await cluster.advance(SECOND)

    expect(await cluster.readProblems()).toEqual(
      Array(4).fill(expect.stringMatching(/^Run missed.*no process has started/)),
    )
  })
})

describe('a retry or restart that waits for a permit', () => {
  // `failing` fails at 00:12, and its retry is due at 00:14. By then, `long` has taken the only permit.
  beforeEach(() => {
    cluster.removeEntries(...IDS)
    cluster.upsertEntries(HOURLY_AT_10, 'failing')
    cluster.upsertEntries('13 0 * * *', 'long')
    cluster.shouldFail = ({ id }) => id === 'failing'
  })
  const options = { limit: 1, retryFailed: fixed({ delayMs: 2 * MINUTE, maxAttempts: 2 }) }

  it('is not a problem, causes no extra store calls, and is started by the next process after a deploy', async () => {
    const firstWorker = cluster.startWorker(options)
    await cluster.advanceTo(12.5 * MINUTE)
    cluster.runMs = HOUR
    await cluster.advanceTo(14.5 * MINUTE)

    const callsBefore = firstWorker.network.calls.length
    expect(await cluster.watchProblems(10 * MINUTE, 30 * SECOND)).toEqual(NEVER_A_PROBLEM)
    expect(firstWorker.network.calls.length - callsBefore).toBeLessThan(200)

    cluster.runMs = SECOND
    await cluster.advanceUntilSettled(firstWorker.leases.close())
    cluster.startWorker(options)
    await cluster.advance(MINUTE)
    expect(cluster.scheduledMinutes('failing')).toEqual([10, 10])
  })

  it('is given up if the next scheduled run comes due', async () => {
    cluster.startWorker(options)
    await cluster.advanceTo(12.5 * MINUTE)

    cluster.runMs = HOUR // `long` keeps the permit until minute 73
    await cluster.advanceTo(74 * MINUTE)

    expect(cluster.scheduledMinutes('failing')).toEqual([10, 70])
    expect(warningSummaries()).toEqual(['work-failed sync:failing', 'run-given-up sync:failing'])
  })

  it('is followed by a run that came due during its wait, even if that run is later than maxLateMs', async () => {
    cluster.rows = []
    cluster.upsertEntries('1,4 * * * *', 'short')
    cluster.upsertEntries('2 * * * *', 'long')
    cluster.runMs = 4 * MINUTE
    cluster.startWorker({ limit: 1, maxLateMs: 10 * SECOND, restartInterrupted: true })
    await cluster.advanceTo(2 * MINUTE + 10 * SECOND)

    // Interrupt the run of 00:01. Its permit goes to `long`, so its restart is still waiting at 00:04.
    await cluster.advanceUntilSettled(cluster.operator.revoke('sync:short', { force: true }))
    await cluster.advanceTo(5 * MINUTE)
    expect(cluster.activeRuns).toMatchObject([{ id: 'long' }])

    cluster.runMs = SECOND
    await cluster.advanceTo(8 * MINUTE)
    expect(cluster.scheduledMinutes('short')).toEqual([1, 1, 4])
  })

  it('is not reported as a run that a shutdown has left unfinished', async () => {
    // Both entries are due at 00:10. One gets the permit, and a shutdown interrupts it.
    cluster.upsertEntries(DAILY_AT_00_10, 'failing', 'long')
    cluster.runMs = 20 * MINUTE
    const firstWorker = cluster.startWorker(options)
    await cluster.advanceTo(11 * MINUTE)
    await cluster.advanceUntilSettled(firstWorker.leases.close())

    // The next worker lists only the other entry until that has the permit, so that the restart has to wait.
    const unstartedRows = cluster.rows.filter(({ id }) => cluster.scheduledMinutes(id).length === 0)
    cluster.startWorker({ ...options, list: () => (cluster.runs.length === 1 ? unstartedRows : cluster.rows) })
    await cluster.advance(SECOND)
    cluster.startWorker(options)

    expect(await cluster.watchProblems(10 * MINUTE, 30 * SECOND)).toEqual(NEVER_A_PROBLEM)
  })
})

describe('an entry that is requested again after each run', () => {
  /** Counts the runs of a job that keeps failing for half a minute. Its worker requests a run after each failure. */
  async function countFailingRuns(options: { limit?: number }, retry: boolean): Promise<number> {
    const freshCluster = new TenantCluster()
    freshCluster.upsertEntries('1 * * * *', 1)
    freshCluster.runMs = 100
    freshCluster.shouldFail = () => true
    const onEvent = ({ type }: LeaseEvent): void => {
      if (type === 'work-failed') void (leases as Leases).runNow('sync:1', { retry })
    }
    const { leases } = freshCluster.startWorker(options, { onEvent })

    await freshCluster.advanceTo(1.5 * MINUTE)
    return freshCluster.runs.length
  }

  it.each([true, false])('backs off after failures equally with and without a limit (retry: %s)', async (retry) => {
    // The delay doubles from 250 ms up to five seconds.
    expect(await countFailingRuns({}, retry)).toBe(11)
    expect(await countFailingRuns({ limit: 3 }, retry)).toBe(11)
  })

  it('does not back off while its runs succeed', async () => {
    const node = cluster.start()
    let runCount = 0
    scheduleEach(node.leases, 'sync', { list: () => [{ id: 1, cron: '1 * * * *' }], limit: 3 }, async () => {
      runCount++
      await sleepOn(node, SECOND)
      await cluster.operator.runNow('sync:1')
    })
    await cluster.advanceUntil(() => runCount === 2) // the first request waits for a poll

    const tenRunsMs = await cluster.advanceUntil(() => runCount === 12)

    // Each run takes a second, and is followed by the shortest delay of 250 ms.
    expect(tenRunsMs).toBeLessThan(13 * SECOND)
  })
})

it('a run that is skipped in an outage is blamed on the store, although it was waiting for a permit', async () => {
  cluster.removeEntries(...IDS)
  cluster.upsertEntries('*/10 * * * *', 1, 2)
  const { network } = cluster.startWorker({ limit: 1 })
  await cluster.advanceTo(11 * MINUTE)
  const waitingId = cluster.scheduledMinutes(1).includes(10) ? 2 : 1

  // Only reads fail, so the waiting entry gets the permit at 00:12, but cannot start before its next run is due.
  network.always('inspect', { dropBefore: 'error' })
  await cluster.advanceTo(21 * MINUTE)
  network.heal()
  await cluster.advanceTo(29 * MINUTE)

  const skipEvents = cluster.warningEvents.filter(
    (event) => event.type === 'run-skipped' && event.key === `sync:${waitingId}`,
  )
  expect(cluster.scheduledMinutes(waitingId)).toEqual([20])
  expect(skipEvents).toMatchObject([{ because: 'store-failed' }])
})
