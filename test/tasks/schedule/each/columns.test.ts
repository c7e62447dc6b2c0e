// The columns of a row of `scheduleEach`: intervals, zones and misspelled names, in virtual time.
import { beforeEach, describe, expect, expectTypeOf, it } from 'vitest'
import { nextTimes, type ScheduleEachOptions, type ScheduleEntry, scheduleEach } from '../../../../src/index.js'
import { MIDNIGHT } from '../../cluster.js'
import { DAY, MINUTE, msSinceMidnight, SECOND } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

let world: TenantCluster
beforeEach(() => {
  world = new TenantCluster()
})

const at = (minute: number) => new Date(MIDNIGHT + minute * MINUTE)
const everyMs = 4 * MINUTE
const misconfigured = (key: string, problem: RegExp) => ({
  type: 'schedule-misconfigured',
  key,
  problem: expect.stringMatching(problem),
})

describe('a row with an interval', () => {
  it.each([
    ['a number', { everyMs }, [4, 8, 12]],
    ['a string, beside null columns', { cron: null, timezone: null, everyMs: '240000', startsAt: null }, [4, 8, 12]],
    ['a numeric column', { everyMs: '240000.000000' }, [4, 8, 12]],
    ['a bigint', { everyMs: 240_000n }, [4, 8, 12]],
    ['an ignored zone', { everyMs, timezone: 'Mars/Olympus' }, [4, 8, 12]],
    ['a past start', { everyMs, startsAt: at(-61) }, [3, 7, 11]],
    ['a future start', { everyMs, startsAt: at(9) }, [9, 13]],
    ['a pattern, which wins', { cron: HOURLY_AT_10, everyMs: 'often', startsAt: at(30) }, [10]],
  ])('runs once at each time that nextTimes gives for %s', async (_, columns, minutes) => {
    world.list = () => [structuredClone({ id: 1, ...columns })]
    world.startWorker()
    world.startWorker()
    await world.advanceTo(13.5 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([minutes, []])
    expect(nextTimes(columns, { after: at(0), count: minutes.length })).toEqual(minutes.map(at))
  })

  it.each([
    [{ everyMs: 999 }, /^everyMs must be a whole number of ms.*1,?000/],
    [{ everyMs: '' }, /^everyMs must be/],
    [{ everyMs: '0x1000' }, /^everyMs must be/],
    [{ everyMs: 60_000.5 }, /^everyMs must be/],
    [{ everyMs: Number.NaN }, /^everyMs must be/],
    [{ everyMs: 2n ** 63n }, /^everyMs must be/],
    [{ everyMs: { minutes: 5 } }, /^everyMs must be/],
    [{ cron: null, everyMs: null }, /^cron must be a string, unless everyMs is set/],
    [{ everyMs, startsAt: new Date(Number.NaN) }, /^startsAt must be a valid Date/],
    [{ everyMs, startsAt: '2026-01-01 00:00' }, /^startsAt must be a valid Date/],
    [{ everyMs, startsAt: 1_767_225_600 }, /^startsAt must be a valid Date/],
  ])('is reported once if it is invalid, and nextTimes rejects it (%#)', async (columns, problem) => {
    world.list = () => [structuredClone({ id: 1, ...columns })]
    world.startWorker()
    await world.advanceTo(5 * MINUTE)
    expect([world.runs, world.warningEvents]).toEqual([[], [misconfigured('sync:1', problem)]])
    expect(() => nextTimes(columns as never)).toThrow(problem)
  })

  it('follows a change from a pattern, an edit of its Date in place, and a new interval', async () => {
    const startsAt = at(1)
    let columns: object = { cron: '2 * * * *' }
    world.list = () => [{ id: 1, ...columns }]
    world.startWorker()
    await world.advanceTo(3.5 * MINUTE)
    columns = { everyMs, startsAt }
    await world.advanceTo(6.5 * MINUTE)
    startsAt.setTime(at(2).getTime())
    await world.advanceTo(10.5 * MINUTE)
    columns = { everyMs: 10 * MINUTE, startsAt }
    await world.advanceTo(15 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[2, 5, 10, 12], []])
  })

  it('has its interval and start as the pattern of its record', async () => {
    world.list = () => [
      { id: 1, everyMs: 45 * MINUTE, timezone: 'Asia/Tokyo' },
      { id: 2, everyMs: 14 * DAY, startsAt: at(60) },
      { id: 3, everyMs: 90 * MINUTE },
    ]
    world.startWorker()
    await world.advanceTo(SECOND)
    expect(await world.readScheduleDetails(1)).toMatchObject({ pattern: 'every 45 min', timezone: undefined })
    expect(await world.readScheduleDetails(2)).toMatchObject({ pattern: 'every 14 d from 2026-01-01T01:00:00.000Z' })
    expect(await world.readScheduleDetails(3)).toMatchObject({ pattern: 'every 90 min' })
  })

  it('has no times after the last valid Date', () => {
    expect(nextTimes({ everyMs: Number.MAX_SAFE_INTEGER, startsAt: at(1) }, { after: at(0), count: 2 })).toEqual([
      at(1),
    ])
    expect(nextTimes({ everyMs: 8.7e15 })).toEqual([])
  })

  it('compiles beside rows whose own everyMs has another type, and leaves the default type of list as it is', () => {
    const { leases } = world.start()
    const mixed: { id: number; cron: string | null; everyMs: string | null; startsAt: Date | null }[] = []
    const own: (ScheduleEntry<string> & { everyMs: boolean })[] = []
    scheduleEach(leases, 'a', { list: async () => mixed }, ({ id }) => expectTypeOf(id).toEqualTypeOf<number>())
    scheduleEach(leases, 'b', { list: () => own }, ({ id }) => expectTypeOf(id).toEqualTypeOf<string>())
    expectTypeOf<Awaited<ReturnType<ScheduleEachOptions['list']>>[number]['cron']>().toEqualTypeOf<string>()
  })
})

describe('a start', () => {
  const now = () => new Date(Math.floor(world.clock.wallMs() / SECOND) * SECOND)

  it.each([0, 2])('that moves at each read is reported once, and runs when it stays (%i refreshes)', async (count) => {
    let startsAt: Date | undefined
    world.list = () => [{ id: 1, everyMs, startsAt: startsAt ?? now() }]
    const { refresh } = world.startWorker()
    while (msSinceMidnight(now()) < 5 * MINUTE) {
      await world.advance(15 * SECOND)
      for (let done = 0; done < count; done++) await world.advanceUntilSettled(refresh())
    }
    expect([world.runs, world.warningEvents]).toEqual([[], [misconfigured('sync:1', /^startsAt changes at each read/)]])
    startsAt = at(2)
    await world.advanceTo(10.5 * MINUTE)
    // The stored next time came due while the row was invalid, and starts late.
    expect([world.scheduledMinutes(1), await world.readProblems()]).toEqual([[5, 6, 10], []])
  })

  it.each([
    ['ten times within a minute', 5 * SECOND, 10],
    ['twice a minute for five minutes', 30 * SECOND, 10],
  ])('that a tenant edits %s is valid', async (_, pauseMs, edits) => {
    let startsAt = at(20)
    world.list = () => [{ id: 1, everyMs, startsAt }]
    const { refresh } = world.startWorker()
    for (let edit = 1; edit <= edits; edit++) {
      await world.advance(pauseMs)
      startsAt = at(20 + edit)
      await world.advanceUntilSettled(refresh())
    }
    expect(world.warningEvents).toEqual([])
  })

  it('that is edited before and during an outage of the list is valid', async () => {
    world.list = () => [{ id: 1, everyMs, startsAt: at(20) }]
    const { refresh } = world.startWorker()
    await world.advance(SECOND)
    world.list = () => [{ id: 1, everyMs, startsAt: at(21) }]
    await world.advanceUntilSettled(refresh())
    world.list = () => Promise.reject(new Error('no connection'))
    await world.advance(2 * MINUTE)
    world.list = () => [{ id: 1, everyMs, startsAt: at(22) }]
    await world.advance(MINUTE)
    expect(world.warningEvents.filter(({ type }) => type === 'schedule-misconfigured')).toEqual([])
  })

  it('that moves is ignored in a row with a pattern', async () => {
    world.list = () => [{ id: 1, cron: '2 * * * *', everyMs, startsAt: now() }]
    world.startWorker()
    await world.advanceTo(3 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[2], []])
  })
})

describe('a misspelled column', () => {
  it.each([
    ['timeZone', { cron: '4 * * * *', timeZone: 'Asia/Kolkata' }, 'timezone'],
    ['time_zone', { cron: '4 * * * *', time_zone: 'Asia/Kolkata', timezone: null }, 'timezone'],
    ['Timezone', { cron: '4 * * * *', Timezone: 'Asia/Kolkata' }, 'timezone'],
    ['TimeZone', { cron: '4 * * * *', TimeZone: 'Asia/Kolkata' }, 'timezone'],
    ['tz', { cron: '4 * * * *', tz: 'Asia/Kolkata' }, 'timezone'],
    ['startAt', { everyMs, startAt: at(1) }, 'startsAt'],
    ['startDate', { everyMs, startDate: at(1) }, 'startsAt'],
    ['start_date', { everyMs, start_date: at(1) }, 'startsAt'],
    ['CRON', { everyMs, CRON: HOURLY_AT_10 }, 'cron'],
    ['startsat', { everyMs, startsat: at(1) }, 'startsAt'],
    ['starts_at', { everyMs, starts_at: at(1) }, 'startsAt'],
  ])('%s is reported once for the set, and its rows run without it', async (wrong, columns, right) => {
    world.list = () => [1, 2, 3].map((id) => ({ id, ...columns }))
    world.startWorker()
    await world.advanceTo(4.5 * MINUTE)
    expect(world.warningEvents).toEqual([misconfigured('sync', new RegExp(`column ${wrong}, .* must be ${right}$`))])
    expect([1, 2, 3].map((id) => world.scheduledMinutes(id))).toEqual([[4], [4], [4]])
  })

  it.each([
    ['everyms', { cron: null, everyms: everyMs }, 'everyMs'],
    ['every_ms', { every_ms: everyMs }, 'everyMs'],
    ['Cron', { Cron: HOURLY_AT_10 }, 'cron'],
  ])('%s is given as the reason why its row does not run', async (wrong, columns, right) => {
    world.list = () => [{ id: 1, ...columns }]
    world.startWorker()
    await world.advanceTo(4.5 * MINUTE)
    const problem = new RegExp(`^its list has the column ${wrong}, .* must be ${right}$`)
    expect([world.runs, world.warningEvents]).toEqual([
      [],
      [misconfigured('sync', problem), misconfigured('sync:1', problem)],
    ])
    expect(await world.readProblems()).toEqual([expect.stringContaining(`column ${wrong},`)])
  })

  it('ID is named beside the warning about a row without an id', async () => {
    world.list = () => [{ ID: 1, cron: HOURLY_AT_10 }]
    world.startWorker()
    await world.advanceTo(SECOND)
    expect(world.warningEvents).toEqual([
      misconfigured('sync', /column ID, .* must be id$/),
      misconfigured('sync', /^id must/),
    ])
  })

  it("is found among the getters of a row's class, and a getter that throws does not stop the row", async () => {
    class Model {
      readonly id = 1
      readonly cron = '4 * * * *'
      get tz(): string {
        throw new Error('the relation is not loaded')
      }
      get timeZone(): string {
        return 'Asia/Kolkata'
      }
    }
    world.list = () => [new Model()]
    world.startWorker()
    await world.advanceTo(4.5 * MINUTE)
    expect([world.scheduledMinutes(1), world.warningEvents]).toEqual([[4], [misconfigured('sync', /column timeZone,/)]])
  })

  it('is not reported if it is null, has the right name beside it, or would be ignored anyway', async () => {
    world.list = () => [
      { id: 1, cron: HOURLY_AT_10, time_zone: null },
      { id: 2, cron: HOURLY_AT_10, time_zone: 'Asia/Tokyo', timezone: 'Asia/Tokyo' },
      { id: 3, cron: HOURLY_AT_10, starts_at: at(1) },
      { id: 4, everyMs, timeZone: 'Asia/Tokyo' },
      { id: 5, _id: 'a', cron: HOURLY_AT_10, every_ms: everyMs, tz: 'Asia/Tokyo', timezone: null },
      { id: 6, everyMs, every_ms: everyMs, startDate: at(1), startsAt: null },
      Object.assign(Object.create(null), { id: 7, cron: HOURLY_AT_10 }),
    ]
    world.startWorker()
    await world.advanceTo(MINUTE)
    expect(world.warningEvents).toEqual([])
  })
})

it("a row's zone is trimmed, and an empty zone is reported with the advice to use null", async () => {
  world.rows = [
    { id: 1, cron: '32 5 * * *', timezone: ' Asia/Kolkata ' },
    { id: 2, cron: '2 * * * *', timezone: '' },
  ]
  world.startWorker()
  await world.advanceTo(3 * MINUTE)
  expect([world.runs, world.warningEvents]).toMatchObject([
    [{ id: 1, minute: 2 }],
    [misconfigured('sync:2', /use null/)],
  ])
  expect((await world.readScheduleDetails(1))?.timezone).toBe('Asia/Kolkata')
})
