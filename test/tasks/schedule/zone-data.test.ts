// @module-tag isolated
// Each Node release bundles its own time zone data, so two processes can disagree on when 3:00 is. They must still
// start each run once. These tests use virtual time and two copies of the library: in January, 3:00 in `ZONE` is
// 10:00 UTC for `earlyLibrary`, and 11:00 UTC for `lateLibrary`.
//
// A time such as `10T11:00` is a day of that month and a time in UTC. Each test begins at `10T09:50`.
import { describe, expect, it, vi } from 'vitest'
import { deferred } from '../../../src/core/deferred.js'
import type { LeaseEvent, Leases, ScheduleOptions } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { compileCron } from '../../../src/tasks/schedule/cron.js'
import { handledUntilMs, parseProgress } from '../../../src/tasks/schedule/progress.js'
import { faultyStore, VirtualClock } from '../../../src/testing/index.js'

type Library = typeof import('../../../src/index.js')

const ZONE = 'America/Vancouver'
const NIGHTLY = '0 3 * * *'
const SECOND = 1_000
const MINUTE = 60_000
const HOUR = 3_600_000
const QUARTER_HOUR = 15 * MINUTE

const parseTime = (time: string): number => Date.parse(`2020-01-${time}Z`)
const formatTime = (date: Date): string => date.toISOString().slice(8, 16)

/** Loads a separate copy of the library in which `ZONE` has the rules of `otherZone`. */
async function loadWithRulesOf(otherZone: string): Promise<Library> {
  vi.resetModules()
  const library = await import('../../../src/index.js')

  // The library caches one format for each zone, so `Intl` is stubbed only while `nextTimes` fills that cache.
  class DateTimeFormat extends Intl.DateTimeFormat {
    constructor(locale: string, options: Intl.DateTimeFormatOptions) {
      super(locale, options.timeZone === ZONE ? { ...options, timeZone: otherZone } : options)
    }
  }
  vi.stubGlobal('Intl', { DateTimeFormat })
  library.nextTimes({ cron: '@yearly', timezone: ZONE })
  vi.unstubAllGlobals()
  return library
}

const earlyLibrary = await loadWithRulesOf('America/Phoenix')
const lateLibrary = await loadWithRulesOf('America/Los_Angeles')

interface JobOptions extends ScheduleOptions {
  readonly timezone?: string
  readonly work?: () => unknown
}

/** Processes that share the schedule `job:a`, either as a plain schedule or as an entry of the set `job`. */
class Fleet {
  readonly clock = new VirtualClock({ wallMs: parseTime('10T09:50') })
  readonly store = faultyStore(memoryStore({ clock: this.clock }), { clock: this.clock })
  /** The scheduled times that were started or reported as skipped, in the order of those events. */
  readonly runLog: string[] = []
  readonly #method: 'schedule' | 'scheduleEach'

  constructor(method: 'schedule' | 'scheduleEach') {
    this.#method = method
  }

  connect(library: Library): Leases {
    const onEvent = (event: LeaseEvent): void => {
      if (event.type === 'run-skipped') this.runLog.push(`skipped ${formatTime(event.scheduledFor)}`)
    }
    return library.createLeases({ store: this.store, clock: this.clock, closeStore: false, onEvent })
  }

  start(library: Library, cron: string, { timezone = ZONE, work, ...options }: JobOptions = {}): Leases {
    const leases = this.connect(library)
    const job = ({ scheduledFor }: { scheduledFor: Date }): unknown => {
      this.runLog.push(formatTime(scheduledFor))
      return work?.()
    }
    if (this.#method === 'schedule') leases.schedule('job:a', { cron, timezone }, options, job)
    else library.scheduleEach(leases, 'job', { ...options, list: () => [{ id: 'a', cron, timezone }] }, job)
    return leases
  }

  /** Starts a process now, and stops it at `time`. */
  async runUntil(time: string, library: Library, cron: string, options?: JobOptions): Promise<void> {
    const leases = this.start(library, cron, options)
    await this.advanceTo(time)
    await this.clock.advanceUntil(leases.close())
  }

  /** All runs are on a quarter of an hour, so this jumps over the idle polls in between. */
  async advanceTo(time: string): Promise<void> {
    const { clock } = this
    const endMs = parseTime(time)
    while (clock.wallMs() < endMs) {
      await clock.advance(Math.min(30 * SECOND, endMs - clock.wallMs()))
      const beforeNextQuarter = Math.ceil(clock.wallMs() / QUARTER_HOUR) * QUARTER_HOUR - 2 * SECOND
      clock.block(Math.max(0, Math.min(endMs, beforeNextQuarter) - clock.wallMs()))
    }
  }
}

describe.each(['schedule', 'scheduleEach'] as const)('%s with different time zone data', (method) => {
  it.each([
    [NIGHTLY, '11T12:10', ['10T10:00', '11T10:00']],
    ['0 */3 * * *', '10T14:10', ['10T10:00', '10T13:00']],
  ])('two concurrent processes start each run of %s once', async (cron, endTime, expectedRuns) => {
    const fleet = new Fleet(method)
    fleet.start(earlyLibrary, cron)
    await fleet.runUntil(endTime, lateLibrary, cron)

    expect(fleet.runLog).toEqual(expectedRuns)
  })

  it('a backfill by the process with the later 3:00 does not make the nightly run due again', async () => {
    const fleet = new Fleet(method)
    await fleet.runUntil('10T10:20', earlyLibrary, NIGHTLY)

    const leases = fleet.start(lateLibrary, NIGHTLY)
    await fleet.clock.advanceUntil(leases.runNow('job:a', { scheduledFor: new Date(parseTime('09T11:00')) }))
    await fleet.advanceTo('10T12:10')

    expect(fleet.runLog).toEqual(['10T10:00', '09T11:00'])
  })

  it('a retry by the process with the later 3:00 does not make the nightly run due again', async () => {
    const fleet = new Fleet(method)
    const retryFailed = (): number => 30 * MINUTE
    await fleet.runUntil('10T10:20', earlyLibrary, NIGHTLY, {
      retryFailed,
      work: () => Promise.reject(new Error('broken')),
    })
    await fleet.runUntil('10T12:10', lateLibrary, NIGHTLY, { retryFailed })

    expect(fleet.runLog).toEqual(['10T10:00', '10T10:00'])
  })

  it.each([
    [NIGHTLY, '11T12:10', ['10T10:00', '11T11:00']],
    ['0 * * * *', '10T12:10', ['10T10:00', '10T11:00', '10T12:00']],
    ['*/30 * * * *', '10T11:40', ['10T10:00', '10T10:30', '10T11:00', '10T11:30']],
  ])('an upgrade that makes 3:00 later neither repeats nor loses a run of %s', async (cron, endTime, expectedRuns) => {
    const fleet = new Fleet(method)
    await fleet.runUntil('10T10:20', earlyLibrary, cron)
    await fleet.runUntil(endTime, lateLibrary, cron)

    expect(fleet.runLog).toEqual(expectedRuns)
  })

  it('an upgrade that moves 3:00 into the past still starts that run', async () => {
    const fleet = new Fleet(method)
    await fleet.runUntil('11T10:20', lateLibrary, NIGHTLY)
    await fleet.runUntil('11T12:10', earlyLibrary, NIGHTLY)

    expect(fleet.runLog).toEqual(['10T11:00', '11T10:00'])
  })

  it('after downtime at the old 3:00, the run starts once at the new 3:00, and no skip is reported', async () => {
    const fleet = new Fleet(method)
    await fleet.runUntil('11T09:50', earlyLibrary, NIGHTLY)
    await fleet.advanceTo('11T10:20')
    await fleet.runUntil('11T12:10', lateLibrary, NIGHTLY)

    expect(fleet.runLog).toEqual(['10T10:00', '11T11:00'])
  })

  it('after downtime at the old 3:00, a rollback before the new 3:00 still starts the run', async () => {
    const fleet = new Fleet(method)
    await fleet.runUntil('11T09:55', earlyLibrary, NIGHTLY)
    await fleet.advanceTo('11T10:05')
    await fleet.runUntil('11T10:20', lateLibrary, NIGHTLY)
    await fleet.runUntil('11T12:10', earlyLibrary, NIGHTLY)

    expect(fleet.runLog).toEqual(['10T10:00', '11T10:00'])
  })

  it('an upgrade after both the old and the new 3:00 keeps a planned retry', async () => {
    const fleet = new Fleet(method)
    const retryFailed = (): number => 2 * HOUR
    await fleet.runUntil('10T11:20', earlyLibrary, NIGHTLY, {
      retryFailed,
      work: () => Promise.reject(new Error('broken')),
    })
    await fleet.runUntil('10T12:20', lateLibrary, NIGHTLY, { retryFailed })

    expect(fleet.runLog).toEqual(['10T10:00', '10T10:00'])
  })

  it("one process's 3:30 run does not cancel the other's later 3:00 run, which has not started yet", async () => {
    const fleet = new Fleet(method)
    // The early process starts after its own 3:00. Its 3:30 is at 10:30 UTC, before the late process's 3:00.
    fleet.start(lateLibrary, '0,30 3 * * *')
    await fleet.advanceTo('10T10:20')
    await fleet.runUntil('10T11:10', earlyLibrary, '0,30 3 * * *')

    expect(fleet.runLog).toEqual(['10T10:30', '10T11:00'])
  })

  it('of two runs an hour apart, the second is started or reported if it is missed during an upgrade', async () => {
    const fleet = new Fleet(method)
    // 11:00 UTC is 3:00 for the old process, but 4:00 for the new one.
    await fleet.runUntil('10T11:50', lateLibrary, '0 3,4 * * *')
    await fleet.advanceTo('10T12:05')
    await fleet.runUntil('10T13:05', earlyLibrary, '0 3,4 * * *')

    expect(fleet.runLog).toEqual(['10T11:00', method === 'schedule' ? 'skipped 10T12:00' : '10T12:00'])
  })

  it.each([
    ['pattern', '45 2 * * *', ZONE, '10T10:45'],
    ['zone', NIGHTLY, 'America/Tijuana', '10T11:00'],
  ])('a deploy with a new %s starts its first run', async (_, cron, timezone, firstRun) => {
    const fleet = new Fleet(method)
    await fleet.runUntil('10T10:20', earlyLibrary, NIGHTLY)
    await fleet.runUntil('10T12:10', lateLibrary, cron, { timezone })

    expect(fleet.runLog).toEqual(['10T10:00', firstRun])
  })
})

// In both situations, the process uses progress that it read before the edit. The tenant runs at 10:00 UTC, which is
// 11:00 in Berlin, and changes its zone at 10:40 UTC. By then, 16:00 in Kolkata (10:30 UTC) has passed.
describe("a tenant's new zone is not mistaken for different time zone data", () => {
  it.each([
    ['Europe/London', '0 11 * * *', ['10T10:00', '10T11:00']],
    ['Asia/Kolkata', '0 11,16 * * *', ['10T10:00']],
  ])(
    'a move to %s applies from the edit on, although an outcome is stored late',
    async (timezone, cron, expectedRuns) => {
      const fleet = new Fleet('scheduleEach')
      const tenant = { id: 'a', cron, timezone: 'Europe/Berlin' }
      const runEnd = deferred()
      const set = earlyLibrary.scheduleEach(
        fleet.connect(earlyLibrary),
        'job',
        { list: () => [tenant] },
        ({ scheduledFor }) => {
          fleet.runLog.push(formatTime(scheduledFor))
          return runEnd.promise
        },
      )
      await fleet.clock.advance(50 * MINUTE)

      tenant.timezone = timezone
      await fleet.clock.advanceUntil(set.refresh())

      // The run ends during an outage, which delays the write of its outcome.
      fleet.store.always('any', { dropBefore: 'error' })
      runEnd.resolve()
      await fleet.clock.advance(MINUTE)
      fleet.store.heal()
      await fleet.clock.advance(25 * MINUTE)

      expect(fleet.runLog).toEqual(expectedRuns)
    },
  )

  it('a move while another tenant has the only slot queues no run from before the edit', async () => {
    const fleet = new Fleet('scheduleEach')
    const tenant = { id: 'a', cron: '0 11,16 * * *', timezone: 'Europe/Berlin' }
    const options = { list: () => [tenant, { id: 'slow', cron: '5 10 * * *' }], limit: 1 }
    const leases = fleet.connect(earlyLibrary)
    const set = earlyLibrary.scheduleEach(leases, 'job', options, ({ id }) => id === 'slow' && deferred().promise)
    await fleet.clock.advance(50 * MINUTE)

    tenant.timezone = 'Asia/Kolkata'
    await fleet.clock.advanceUntil(set.refresh())
    await fleet.clock.advance(MINUTE)

    const { schedule } = await fleet.clock.advanceUntil(leases.inspect('job:a'))
    expect(schedule?.nextRun).toEqual(new Date(parseTime('11T05:30'))) // 11:00 in Kolkata
  })
})

describe('the local time in the progress record', () => {
  const local = { time: parseTime('10T10:00'), timezone: ZONE, offsetMs: -7 * HOUR }

  it.each([
    [ZONE, local],
    ['UTC', undefined],
  ])('a run in the zone %s stores the local time %j', async (timezone, expectedLocal) => {
    const fleet = new Fleet('schedule')
    await fleet.runUntil('10T10:20', earlyLibrary, '@hourly', { timezone })

    const progress = Object((await fleet.clock.advanceUntil(fleet.store.inspect('job:a#last')))?.meta)
    expect(progress.last).toBe(local.time)
    expect(progress.local).toEqual(expectedLocal)
  })

  it('converting it to other zone data never marks the stored next run as started', () => {
    // The real data of `ZONE` puts the stored 3:00 at 11:00 UTC, which is after the stored next run.
    const { next, timezone } = compileCron({ cron: '0,30 3 * * *', timezone: ZONE })
    const rules = { next, timezone, maxLateMs: HOUR, minHoldMs: 0, restartInterrupted: false, upSinceMs: 0 }
    const progress = { last: local.time, local, next: parseTime('10T10:30') }

    expect(handledUntilMs(progress, rules)).toBe(progress.next - 1)
  })

  it('a process with the same zone data leaves it unchanged when a new schedule replaces a due run', async () => {
    const fleet = new Fleet('schedule')
    await fleet.runUntil('10T10:20', earlyLibrary, '@hourly')
    await fleet.advanceTo('10T11:05')
    await fleet.runUntil('10T11:10', earlyLibrary, '@hourly', { timezone: 'Asia/Kolkata' })

    const record = await fleet.clock.advanceUntil(fleet.store.inspect('job:a#last'))
    expect(record?.meta).toMatchObject({ last: local.time, local, next: parseTime('10T11:30') })
  })

  it.each([null, { ...local, time: 1e16 }, { ...local, timezone: 7 }, { ...local, offsetMs: '0' }])(
    'the malformed value %j is ignored',
    (malformed) => expect(parseProgress({ last: 1, local: malformed })).toEqual({ last: 1 }),
  )
})
