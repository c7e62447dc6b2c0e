// An operator's actions on tasks, in virtual time.
import { beforeEach, describe, expect, it } from 'vitest'
import { type OperatorClient, type ScheduleOptions, StoreError } from '../../../src/index.js'
import { seededRandom } from '../../../src/testing/index.js'
import { type Node, untilAborted } from '../cluster.js'
import { HOUR, MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

let world: ObservedCluster
/** The scheduled time of each start, in ms after midnight. */
let starts: number[]
let running: number
let mostRunning: number
beforeEach(() => {
  world = new ObservedCluster()
  starts = []
  running = mostRunning = 0
})

function worker(everyMs: number, runMs = SECOND, options: ScheduleOptions = {}, node = world.start()): Node {
  node.leases.schedule('job', everyMs, options, async (run) => {
    starts.push(msSinceMidnight(run.scheduledFor))
    mostRunning = Math.max(mostRunning, ++running)
    await Promise.race([sleepOn(node, runMs), untilAborted(run)])
    running--
  })
  return node
}

const shown = async () => (await world.advanceUntilSettled(world.observer.leases.inspect('job'))).scheduleDetails
const minutes = () => starts.map((ms) => Math.round((10 * ms) / MINUTE) / 10)

async function loseData(): Promise<void> {
  for (const key of await world.listKeys()) {
    const replaces = (await world.store.inspect(key))?.claim ?? ''
    await world.store.acquire({ key, claim: 'loss', holder: 'loss', ttlMs: 1, meta: {}, replaces })
  }
}

describe('runNow', () => {
  it('starts one run within 30 seconds, for the time of the first request, and leaves the schedule alone', async () => {
    for (let count = 0; count < 3; count++) worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    expect([await world.operate('runNow'), await world.operate('runNow')]).toEqual([true, false])
    await world.advanceUntil(() => starts.length > 0, 30 * SECOND)
    await world.advanceTo(11 * MINUTE)
    expect(minutes()).toEqual([1, 10])
    expect(await shown()).toMatchObject({
      requestedAt: undefined,
      runs: [{ requested: false }, { requested: true }],
    })
  })

  it('waits for a running run without disturbing its record, and skips no time that passes during its own', async () => {
    for (let count = 0; count < 2; count++) worker(3 * MINUTE, 100 * SECOND)
    await world.advanceTo(3.5 * MINUTE)
    await world.operate('runNow')
    await world.advanceTo(8.5 * MINUTE)
    expect([minutes(), mostRunning]).toEqual([[3, 3.5, 6], 1])
    expect((await shown())?.runs.map(({ outcome }) => outcome)).toEqual(['ok', 'ok', 'ok'])
    expect([...world.events('run-skipped'), ...world.events('run-interrupted')]).toEqual([])
  })

  it.each([
    ['its run', 3 * MINUTE, 0],
    ['its minHoldMs', SECOND, 3 * MINUTE],
  ])(
    'delays a time that passes during %s by more than maxLateMs, and does not skip it',
    async (_, runMs, minHoldMs) => {
      for (let count = 0; count < 2; count++) worker(10 * MINUTE, runMs, { maxLateMs: 0, minHoldMs })
      await world.advanceTo(9 * MINUTE)
      await world.operate('runNow')
      await world.advanceTo(16 * MINUTE)
      expect([minutes(), world.events('run-skipped'), await world.readProblems()]).toEqual([[9, 10], [], []])
    },
  )

  it('does not excuse a time that no process starts soon after its run', async () => {
    const first = worker(10 * MINUTE, 3 * MINUTE, { maxLateMs: 0 })
    await world.advanceTo(9 * MINUTE)
    await world.operate('runNow')
    await world.advanceTo(11 * MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(13 * MINUTE)
    worker(10 * MINUTE, SECOND, { maxLateMs: 0 })
    await world.advance(MINUTE)
    expect(minutes()).toEqual([9])
  })

  it('does not wait for the minHoldMs of the last run, also if the process of that run is gone', async () => {
    const first = worker(HOUR, SECOND, { minHoldMs: 10 * MINUTE })
    await world.advanceTo(HOUR + MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    worker(HOUR, SECOND, { minHoldMs: 10 * MINUTE })
    await world.operate('runNow')
    await world.advance(30 * SECOND)
    expect([minutes(), world.events('lost')]).toEqual([[60, 61], []])
  })

  it('waits for a run that has called markDone, and for another holder of the key', async () => {
    const node = world.start()
    node.leases.schedule('job', HOUR, { minHoldMs: 10 * MINUTE }, (run) => {
      run.markDone()
      return starts.push(msSinceMidnight(run.scheduledFor)) === 1 && sleepOn(node, 2 * MINUTE)
    })
    worker(HOUR, SECOND, { minHoldMs: 10 * MINUTE }, world.start({ aheadMs: -SECOND }))
    await world.advanceTo(HOUR + 6 * SECOND)
    await world.operate('runNow')
    await world.advanceTo(HOUR + 2 * MINUTE - SECOND)
    expect(minutes()).toEqual([60])
    await world.advanceTo(HOUR + 15 * MINUTE)
    const lock = await world.advanceUntilSettled(world.observer.leases.acquire('job'))
    await world.operate('runNow')
    await world.advance(2 * MINUTE)
    expect([minutes(), lock.held]).toEqual([[60, 60.1], true])
  })

  it.each([
    ['that is missed is served by that run', 13 * MINUTE, [10]],
    ['that is only due starts both', 10.5 * MINUTE, [10, 10.5]],
  ])('without a process, after a time %s', async (_, requestMs, expected) => {
    const first = worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(requestMs)
    await world.operate('runNow')
    await world.advanceTo(14 * MINUTE)
    worker(10 * MINUTE)
    await world.advance(2 * MINUTE)
    expect([minutes(), (await shown())?.requestedAt, await world.readProblems()]).toEqual([expected, undefined, []])
  })

  it('is an extra run if a process is up, and a late run only waits for the key', async () => {
    worker(10 * MINUTE)
    await world.advanceTo(9 * MINUTE)
    const lock = await world.advanceUntilSettled(world.observer.leases.acquire('job'))
    await world.advanceTo(13 * MINUTE)
    await world.operate('runNow')
    await world.advanceUntilSettled(lock.release())
    await world.advance(MINUTE)
    expect(minutes()).toEqual([10, 13])
  })

  it('runs once if a pause follows it', async () => {
    worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.operate('runNow')
    await world.operate('pause')
    await world.advanceTo(HOUR)
    expect(minutes()).toEqual([1])
  })

  it('is served by a job that is always due', async () => {
    worker(SECOND, 1, { minHoldMs: 5 * SECOND })
    await world.advanceTo(2_500)
    await world.operate('runNow')
    await world.advanceUntil(() => starts.some((ms) => ms % SECOND !== 0), 30 * SECOND)
  })

  it('shows as waiting without a process, and makes up for a run that was too late', async () => {
    const first = worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(13 * MINUTE)
    await world.operate('runNow')
    await world.advance(MINUTE)
    expect((await shown())?.requestedAt).toBeInstanceOf(Date)
    worker(10 * MINUTE, SECOND, { maxLateMs: 0 })
    await world.advance(5 * SECOND)
    expect([minutes(), await world.readProblems()]).toEqual([[13], []])
  })

  it('is restarted after a shutdown with restartInterrupted, but not before a pause ends', async () => {
    const first = worker(HOUR, MINUTE, { restartInterrupted: true })
    await world.advanceTo(MINUTE)
    await world.operate('pause')
    await world.operate('runNow')
    await world.advanceUntil(() => running)
    await world.advanceUntilSettled(first.leases.close())
    worker(HOUR, MINUTE, { restartInterrupted: true })
    await world.advance(3 * MINUTE)
    expect(minutes()).toEqual([1])
    await world.operate('resume')
    await world.advance(3 * MINUTE)
    expect(minutes()).toEqual([1, 1])
  })

  it('is not repeated by a process that read the request before another process served it', async () => {
    const slow = worker(HOUR)
    await world.advanceTo(SECOND)
    await world.operate('runNow')
    // The poll, and then a read whose two halves are ten seconds apart.
    slow.network.next('inspect', {}, { delayBeforeMs: 10 * SECOND }, {}, { delayBeforeMs: 10 * SECOND })
    await world.advanceTo(26 * SECOND)
    worker(HOUR)
    await world.advanceTo(2 * MINUTE)
    expect((await shown())?.runs).toMatchObject([{ outcome: 'ok' }])
  })

  it.each([1, 2, 3])('starts each request once and each time once on a faulty network (seed %i)', async (seed) => {
    const random = seededRandom(seed)
    const faults = () => ({ delayBeforeMs: 300 * random.unit(), dropAfter: random.unit() < 0.1 && ('error' as const) })
    for (let count = 0; count < 3; count++) worker(20 * SECOND, 3 * SECOND, {}, world.start({ faults }))
    await world.advanceTo(5_500)
    let requests = 0
    for (; world.time.nowMs < 5 * MINUTE; await world.advance(17 * SECOND))
      requests += Number(await world.operate('runNow'))
    await world.advance(MINUTE)
    expect([new Set(starts).size, mostRunning]).toEqual([starts.length, 1])
    expect(starts.filter((ms) => ms % (20 * SECOND) !== 0)).toHaveLength(requests)
  })
})

describe('an action of the client that has the schedule', () => {
  const own = () => worker(MINUTE).leases as OperatorClient

  it('runNow works at the very first start, and never waits for the poll', async () => {
    const leases = own()
    for (const count of [1, 2]) {
      expect(await world.advanceUntilSettled(leases.runNow('job'))).toBe(true)
      await world.advance(2 * SECOND)
      expect(starts).toHaveLength(count)
    }
  })

  it('pause works at the very first start, and shows as soon as it has returned', async () => {
    const node = worker(MINUTE)
    node.network.next('acquire', { delayBeforeMs: 500 })
    expect(await world.advanceUntilSettled((node.leases as OperatorClient).pause('job'))).toBe(true)
    expect((await shown())?.pausedAt).toBeInstanceOf(Date)
    await world.advance(5 * MINUTE)
    expect(starts).toEqual([])
  })

  it('returns while a lock of the same key keeps the schedule from writing its record', async () => {
    await world.advanceUntilSettled(world.observer.leases.acquire('job'))
    expect(await world.advanceUntilSettled(own().pause('job'))).toBe(true)
  })

  it('is rejected if the schedule was stopped before its first start', async () => {
    const leases = world.start().leases as OperatorClient
    void leases.schedule('job', MINUTE, () => {}).stop()
    await expect(world.advanceUntilSettled(leases.runNow('job'))).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
  })
})

describe('a pause', () => {
  it.each([0, 1])('stops a due run whose write number %i is still on its way to a slow store', async (write) => {
    const { network } = worker(MINUTE, SECOND, { restartInterrupted: true })
    await world.advanceTo(MINUTE - SECOND)
    network.next('acquire', ...Array(write).fill({}), { delayBeforeMs: 800 })
    await world.advanceTo(MINUTE + 100)
    await world.operate('pause')
    await world.advanceTo(2.5 * MINUTE)
    await world.operate('resume')
    await world.advanceTo(3.5 * MINUTE)
    expect([minutes(), (await shown())?.runs.length, world.events('run-interrupted')]).toEqual([[3], 1, []])
  })

  it('lets one request start one run after a revoke, and keeps the restart for its end', async () => {
    worker(HOUR, MINUTE, { restartInterrupted: true })
    await world.advanceTo(HOUR + SECOND)
    await world.operate('pause')
    await world.advanceUntilSettled(world.observer.leases.revoke('job'))
    await world.advanceTo(62 * MINUTE)
    await world.operate('runNow')
    await world.advanceTo(70 * MINUTE)
    expect(minutes()).toEqual([60, 62])
    await world.operate('resume')
    await world.advanceTo(80 * MINUTE)
    expect(minutes()).toEqual([60, 62, 60])
  })

  it('that outlasts the limit for a restart leaves the outcome of a manual run alone', async () => {
    worker(30 * HOUR, MINUTE, { restartInterrupted: true })
    await world.advanceTo(SECOND)
    await world.operate('runNow')
    await world.advanceUntil(() => running)
    await world.operate('pause')
    await world.advanceUntilSettled(world.observer.leases.revoke('job'))
    await world.advanceTo(25 * HOUR)
    await world.operate('runNow')
    await world.advance(2 * MINUTE)
    await world.operate('resume')
    await world.advance(MINUTE)
    expect((await shown())?.runs.map(({ outcome }) => outcome)).toEqual(['ok', 'interrupted'])
    expect(world.events('run-given-up')).toHaveLength(1)
  })

  it('that the store loses is reported once, is not made up for, and can be set again', async () => {
    worker(HOUR)
    await world.advanceTo(MINUTE)
    for (const action of ['pause', 'resume', 'pause'] as const) {
      await world.operate(action)
      await world.advance(HOUR)
    }
    expect([minutes(), world.events('schedule-misconfigured')]).toEqual([[120], []])
    await loseData()
    await world.advance(10 * MINUTE)
    expect(world.events('schedule-misconfigured')).toMatchObject([
      { problem: expect.stringContaining('lost its pause') },
    ])
    expect([minutes(), await world.operate('pause')]).toEqual([[120], true])
  })

  it('can be set within 30 seconds after the store has lost the record of an idle job', async () => {
    worker(HOUR)
    await world.advanceTo(MINUTE)
    await loseData()
    await world.advance(30 * SECOND)
    expect(await world.operate('pause')).toBe(true)
  })

  it.each([true, false])('hides a time of the old pattern from a new process (resumed: %s)', async (isResumed) => {
    const first = worker(5 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.operate('pause')
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(6 * MINUTE)
    if (isResumed) await world.operate('resume')
    worker(HOUR)
    await world.advance(MINUTE)
    expect([(await shown())?.pattern, world.events('run-skipped')]).toEqual(['every 1 h', []])
  })

  it('survives a deploy, is no problem, allows a manual run, and is not made up for', async () => {
    const first = worker(5 * MINUTE)
    await world.advanceTo(10 * MINUTE - 100)
    expect([await world.operate('pause'), await world.operate('pause')]).toEqual([true, false])
    await world.advanceTo(11 * MINUTE)
    await world.advanceUntilSettled(first.leases.close())
    worker(5 * MINUTE)
    await world.advanceTo(12 * MINUTE)
    await world.operate('runNow')
    expect(await world.watchProblems(4 * MINUTE, 30 * SECOND)).toEqual([''])
    expect((await shown())?.pausedAt).toBeInstanceOf(Date)
    expect([await world.operate('resume'), await world.operate('resume')]).toEqual([true, false])
    expect(await world.watchProblems(5 * MINUTE, 10 * SECOND)).toEqual([''])
    expect([minutes(), world.events('run-skipped')]).toEqual([[5, 12, 20], []])
  })

  it('that a process ignores is a problem, and so are the failures of that process', async () => {
    const { store } = world
    world.store = { ...store, inspect: (key) => store.inspect(key === 'job#ctrl' ? 'unknown' : key) }
    world.start({ holder: 'old' }).leases.schedule('job', MINUTE, () => Promise.reject(new Error('broken')))
    await world.advanceTo(1.5 * MINUTE)
    await world.operate('pause')
    expect(await world.readProblems()).toEqual([])
    await world.advanceTo(2.5 * MINUTE)
    expect(await world.readProblems()).toEqual([
      expect.stringMatching(/^Run failed: .* broken$/),
      expect.stringMatching(/^Pause ignored: old started a run/),
    ])
    await world.operate('resume')
    await world.operate('pause')
    expect(await world.readProblems()).toEqual([])
  })

  it('shows the pattern of the latest deploy', async () => {
    const first = worker(2 * MINUTE)
    await world.advanceTo(SECOND)
    await world.operate('pause')
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(3 * MINUTE)
    worker(MINUTE)
    await world.advance(5 * SECOND)
    expect([(await shown())?.pattern, minutes()]).toEqual(['every 1 min', []])
  })

  it('holds back the restart of an interrupted run until it ends', async () => {
    const first = worker(5 * MINUTE, MINUTE, { restartInterrupted: true })
    await world.advanceUntil(() => running, HOUR)
    await world.operate('pause')
    await world.advanceUntilSettled(first.leases.close())
    worker(5 * MINUTE, MINUTE, { restartInterrupted: true })
    await world.advanceTo(11 * MINUTE)
    expect(minutes()).toEqual([5])
    await world.operate('resume')
    await world.advanceTo(14 * MINUTE)
    expect(minutes()).toEqual([5, 5])
  })

  it('that ends without a process is a problem, and is not made up for by a later process', async () => {
    const first = worker(5 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.operate('pause')
    await world.advanceUntilSettled(first.leases.close())
    await world.advanceTo(6 * MINUTE)
    await world.operate('resume')
    await world.advanceTo(8 * MINUTE)
    expect(await world.readProblems()).toEqual([expect.stringMatching(/^Run missed: The schedule was resumed/)])
    worker(5 * MINUTE)
    await world.advanceTo(11 * MINUTE)
    expect(minutes()).toEqual([10])
  })

  it('cannot be read by a login that is limited to the other keys, whose job still runs', async () => {
    const { store } = world
    const denied = new StoreError('forbidden', { outcome: 'none', permanent: true })
    world.store = { ...store, inspect: (key) => (key === 'job#ctrl' ? Promise.reject(denied) : store.inspect(key)) }
    worker(MINUTE)
    await world.advanceTo(2.5 * MINUTE)
    expect(minutes()).toEqual([1, 2])
  })
})

describe('forget', () => {
  it.each([
    ['a schedule', ({ leases }: Node) => leases.schedule('job', HOUR, () => {})],
    ['an election', ({ leases }: Node) => leases.elect('job', untilAborted)],
    ['an election that fails', ({ leases }: Node) => leases.elect('job', () => Promise.reject(new Error('broken')))],
    ['partitions', ({ leases }: Node) => leases.partition('job', { count: 2 })],
  ])('is rejected while a process has %s, and then leaves no key', async (_, start) => {
    const node = world.start({ holder: 'a' })
    start(node)
    await world.advance(100 * SECOND)
    const inUse = { code: 'LEASE_HELD', message: expect.stringMatching(/^"job" is in use by a\./) }
    await expect(world.operate('forget')).rejects.toMatchObject(inUse)
    await expect(world.operate('forget')).rejects.toMatchObject(inUse)
    await world.advanceUntilSettled(node.leases.close())
    await world.advance(2 * MINUTE)
    expect([await world.operate('forget'), await world.operate('forget')]).toEqual([true, false])
    expect([await world.listKeys(), await shown()]).toEqual([[], undefined])
  })

  it('also ends a pause, so that a new schedule of that name runs', async () => {
    const first = worker(MINUTE)
    await world.advance(SECOND)
    await world.operate('pause')
    await expect(world.operate('forget')).rejects.toThrow('is in use')
    await world.advanceUntilSettled(first.leases.close())
    await world.operate('forget')
    worker(MINUTE)
    await world.advanceUntil(() => running)
  })
})

it.each(['runNow', 'pause', 'resume'] as const)(
  '%s rejects a name that is no schedule, and writes nothing',
  async (action) => {
    await expect(world.operate(action, 'typo')).rejects.toThrow(/^name must be the name of a schedule .*"typo"/)
    await expect(world.operate(action, '')).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
    expect(await world.listKeys()).toEqual([])
  },
)

it("an action leaves an application's lock of the record's key alone", async () => {
  const { leases } = worker(MINUTE)
  const lock = await world.advanceUntilSettled(leases.acquire('job#ctrl', { meta: { pausedAt: 1 } }))
  await world.advance(SECOND)
  await expect(world.operate('pause')).rejects.toMatchObject({ code: 'LEASE_HELD' })
  await world.advanceTo(1.5 * MINUTE)
  expect([lock.held, minutes()]).toEqual([true, [1]])
})
