// An operator's actions on tasks, in virtual time.
import { beforeEach, describe, expect, it } from 'vitest'
import { type ScheduleOptions, StoreError } from '../../src/index.js'
import { seededRandom } from '../../src/testing/index.js'
import { type Node, untilAborted } from './cluster.js'
import { HOUR, MINUTE, pause, SECOND, sinceMidnight, World } from './health/world.js'

let world: World
/** The scheduled time of each start, in ms after midnight. */
let starts: number[]
let running: number
let mostRunning: number
beforeEach(() => {
  world = new World()
  starts = []
  running = mostRunning = 0
})

function worker(everyMs: number, runMs = SECOND, options: ScheduleOptions = {}, node = world.start()): Node {
  node.leases.schedule('job', everyMs, options, async (run) => {
    starts.push(sinceMidnight(run.scheduledFor))
    mostRunning = Math.max(mostRunning, ++running)
    await Promise.race([pause(node, runMs), untilAborted(run)])
    running--
  })
  return node
}

const shown = async () => (await world.finish(world.observer.leases.inspect('job'))).scheduleDetails
const minutes = () => starts.map((ms) => Math.round((10 * ms) / MINUTE) / 10)

describe('runNow', () => {
  it('starts one run within 30 seconds, for the time of the first request, and leaves the schedule alone', async () => {
    for (let count = 0; count < 3; count++) worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    expect([await world.act('runNow'), await world.act('runNow')]).toEqual([true, false])
    await world.until(() => starts.length > 0, 30 * SECOND)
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
    await world.act('runNow')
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
      await world.act('runNow')
      await world.advanceTo(16 * MINUTE)
      expect([minutes(), world.events('run-skipped'), await world.problems()]).toEqual([[9, 10], [], []])
    },
  )

  it('does not excuse a time that no process starts soon after its run', async () => {
    const first = worker(10 * MINUTE, 3 * MINUTE, { maxLateMs: 0 })
    await world.advanceTo(9 * MINUTE)
    await world.act('runNow')
    await world.advanceTo(11 * MINUTE)
    await world.finish(first.leases.close())
    await world.advanceTo(13 * MINUTE)
    worker(10 * MINUTE, SECOND, { maxLateMs: 0 })
    await world.advance(MINUTE)
    expect(minutes()).toEqual([9])
  })

  it('is served by a job that is always due', async () => {
    worker(SECOND, 1, { minHoldMs: 5 * SECOND })
    await world.advanceTo(2_500)
    await world.act('runNow')
    await world.until(() => starts.some((ms) => ms % SECOND !== 0), 30 * SECOND)
  })

  it('shows as waiting without a process, and makes up for a run that was too late', async () => {
    const first = worker(10 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.finish(first.leases.close())
    await world.advanceTo(13 * MINUTE)
    await world.act('runNow')
    await world.advance(MINUTE)
    expect((await shown())?.requestedAt).toBeInstanceOf(Date)
    worker(10 * MINUTE, SECOND, { maxLateMs: 0 })
    await world.advance(5 * SECOND)
    expect([minutes(), await world.problems()]).toEqual([[13], []])
  })

  it('is restarted after a shutdown with restartInterrupted, but not before a pause ends', async () => {
    const first = worker(HOUR, MINUTE, { restartInterrupted: true })
    await world.advanceTo(MINUTE)
    await world.act('pause')
    await world.act('runNow')
    await world.until(() => running)
    await world.finish(first.leases.close())
    worker(HOUR, MINUTE, { restartInterrupted: true })
    await world.advance(3 * MINUTE)
    expect(minutes()).toEqual([1])
    await world.act('resume')
    await world.advance(3 * MINUTE)
    expect(minutes()).toEqual([1, 1])
  })

  it('is not repeated by a process that read the request before another process served it', async () => {
    const slow = worker(HOUR)
    await world.advanceTo(SECOND)
    await world.act('runNow')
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
      requests += Number(await world.act('runNow'))
    await world.advance(MINUTE)
    expect([new Set(starts).size, mostRunning]).toEqual([starts.length, 1])
    expect(starts.filter((ms) => ms % (20 * SECOND) !== 0)).toHaveLength(requests)
  })
})

describe('a pause', () => {
  it('survives a deploy, is no problem, allows a requested run, and is not made up for', async () => {
    const first = worker(5 * MINUTE)
    await world.advanceTo(10 * MINUTE - 100)
    expect([await world.act('pause'), await world.act('pause')]).toEqual([true, false])
    await world.advanceTo(11 * MINUTE)
    await world.finish(first.leases.close())
    worker(5 * MINUTE)
    await world.advanceTo(12 * MINUTE)
    await world.act('runNow')
    expect(await world.watch(4 * MINUTE, 30 * SECOND)).toEqual([''])
    expect((await shown())?.pausedAt).toBeInstanceOf(Date)
    expect([await world.act('resume'), await world.act('resume')]).toEqual([true, false])
    expect(await world.watch(5 * MINUTE, 10 * SECOND)).toEqual([''])
    expect([minutes(), world.events('run-skipped')]).toEqual([[5, 12, 20], []])
  })

  it('that a process ignores is a problem, and so are the failures of that process', async () => {
    const { store } = world
    world.store = { ...store, inspect: (key) => store.inspect(key === 'job#ctrl' ? 'unknown' : key) }
    world.start({ holder: 'old' }).leases.schedule('job', MINUTE, () => Promise.reject(new Error('broken')))
    await world.advanceTo(1.5 * MINUTE)
    await world.act('pause')
    expect(await world.problems()).toEqual([])
    await world.advanceTo(2.5 * MINUTE)
    expect(await world.problems()).toEqual([
      expect.stringMatching(/^Run failed: .* broken$/),
      expect.stringMatching(/^Pause ignored: old started a run/),
    ])
    await world.act('resume')
    await world.act('pause')
    expect(await world.problems()).toEqual([])
  })

  it('shows the pattern of the latest deploy', async () => {
    const first = worker(2 * MINUTE)
    await world.advanceTo(SECOND)
    await world.act('pause')
    await world.finish(first.leases.close())
    await world.advanceTo(3 * MINUTE)
    worker(MINUTE)
    await world.advance(5 * SECOND)
    expect([(await shown())?.pattern, minutes()]).toEqual(['every 1 min', []])
  })

  it('holds back the restart of an interrupted run until it ends', async () => {
    const first = worker(5 * MINUTE, MINUTE, { restartInterrupted: true })
    await world.until(() => running, HOUR)
    await world.act('pause')
    await world.finish(first.leases.close())
    worker(5 * MINUTE, MINUTE, { restartInterrupted: true })
    await world.advanceTo(11 * MINUTE)
    expect(minutes()).toEqual([5])
    await world.act('resume')
    await world.advanceTo(14 * MINUTE)
    expect(minutes()).toEqual([5, 5])
  })

  it('that ends without a process is a problem, and is not made up for by a later process', async () => {
    const first = worker(5 * MINUTE)
    await world.advanceTo(MINUTE)
    await world.act('pause')
    await world.finish(first.leases.close())
    await world.advanceTo(6 * MINUTE)
    await world.act('resume')
    await world.advanceTo(8 * MINUTE)
    expect(await world.problems()).toEqual([expect.stringMatching(/^Run missed: The schedule was resumed/)])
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
    await expect(world.act('forget')).rejects.toMatchObject(inUse)
    await expect(world.act('forget')).rejects.toMatchObject(inUse)
    await world.finish(node.leases.close())
    await world.advance(2 * MINUTE)
    expect([await world.act('forget'), await world.act('forget')]).toEqual([true, false])
    expect([await world.keys(), await shown()]).toEqual([[], undefined])
  })

  it('also ends a pause, so that a new schedule of that name runs', async () => {
    const first = worker(MINUTE)
    await world.advance(SECOND)
    await world.act('pause')
    await expect(world.act('forget')).rejects.toThrow('is in use')
    await world.finish(first.leases.close())
    await world.act('forget')
    worker(MINUTE)
    await world.until(() => running)
  })
})

it.each(['runNow', 'pause', 'resume'] as const)(
  '%s rejects a name that is no schedule, and writes nothing',
  async (action) => {
    await expect(world.act(action, 'typo')).rejects.toThrow(/^name must be the name of a schedule .*"typo"/)
    await expect(world.act(action, '')).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
    expect(await world.keys()).toEqual([])
  },
)

it("an action leaves an application's lock of the record's key alone", async () => {
  const { leases } = worker(MINUTE)
  const lock = await world.finish(leases.acquire('job#ctrl', { meta: { pausedAt: 1 } }))
  await world.advance(SECOND)
  await expect(world.act('pause')).rejects.toMatchObject({ code: 'LEASE_HELD' })
  await world.advanceTo(1.5 * MINUTE)
  expect([lock.held, minutes()]).toEqual([true, [1]])
})
