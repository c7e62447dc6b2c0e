// `nextTimes`, and timetables whose `nextRun` misbehaves.
import { Cron } from 'croner'
import { expect, it } from 'vitest'
import { nextTimes, type Schedule } from '../../../src/index.js'
import { MIDNIGHT } from '../cluster.js'
import { MINUTE, ObservedCluster, SECOND, sleepOn } from '../health/observed-cluster.js'

const after = new Date('2026-03-28T00:00:00Z')
const textsOf = (times: Date[]) => times.map((time) => time.toISOString().slice(5, 16))

it('nextTimes follows the time zone through daylight saving', () => {
  const times = nextTimes({ cron: '0 9 * * *', timezone: 'Europe/Berlin' }, { count: 3, after })
  expect(textsOf(times)).toEqual(['03-28T08:00', '03-29T07:00', '03-30T07:00'])
})

it('nextTimes takes intervals, excludes the time `after`, and ends with a timetable', () => {
  expect(textsOf(nextTimes(MINUTE, { count: 2, after }))).toEqual(['03-28T00:01', '03-28T00:02'])
  const only = new Date('2026-04-01T00:00:00Z')
  expect(nextTimes({ nextRun: (time) => (time < only ? only : null) }, { count: 5, after })).toEqual([only])
})

it('nextTimes takes a null time zone for none, as a list does', () => {
  expect(textsOf(nextTimes({ cron: '0 9 * * *', timezone: null }, { after }))).toEqual(['03-28T09:00'])
})

it('nextTimes returns the one next time by default', () => {
  const before = Date.now()
  const times = nextTimes('* * * * *').map((time) => time.getTime())
  expect(times).toEqual([expect.toSatisfy((time: number) => time > before && time <= Date.now() + MINUTE)])
})

it.each<Schedule>(['61 * * * *', '0 0 30 2 *', { cron: '0 3 * * *', timezone: 'Mars/Olympus' }, 0, null as never])(
  'nextTimes throws what schedule throws for %j',
  (when) => {
    const errorOf = (call: () => unknown) => {
      try {
        call()
      } catch (error) {
        return error
      }
      return expect.unreachable()
    }
    expect(errorOf(() => nextTimes(when))).toEqual(
      errorOf(() => new ObservedCluster().start().leases.schedule('job', when, () => {})),
    )
  },
)

it.each([
  { count: 0 },
  { count: 1_001 },
  { after: '2026-01-01' },
  { after: new Date(Number.NaN) },
  { cout: 3 },
  { strict: 'yes' },
])('nextTimes rejects the options %j', (options) =>
  expect(() => nextTimes('@daily', options as never)).toThrow(/^(count|after|cout|strict) /),
)

it('nextTimes rejects an unknown column', () => {
  expect(() => nextTimes({ everyMs: MINUTE, startAt: after } as never)).toThrow(/use startsAt/)
})

function warningsOf(when: Schedule): string[] {
  const world = new ObservedCluster()
  world.start().leases.schedule('job', when, () => {})
  return world.events('schedule-misconfigured').map(({ problem }) => problem)
}

it.each<[Schedule, string, RegExp]>([
  [{ cron: '0 9 * * *', timezone: 'BST' }, 'timezone', /Asia\/Dhaka/],
  ['CRON_TZ=EST 0 9 * * *', 'timezone', /name of a place/],
  ['0 9 1-7 * MON', 'cron', /Put \+ before the weekday/],
  ['* /5 * * * *', 'cron', /the space in "\* \/5" makes six fields/],
  ['CRON_TZ=Asia/Tokyo 0 *\t /2 * * *', 'cron', /Remove the space, or write "\* \*\/2"/],
  [new Cron('0 3 * * *', { maxRuns: 1 }), 'when', /maxRuns/],
])('only with strict, nextTimes rejects a schedule of which schedule warns (%#)', (when, option, problem) => {
  expect(warningsOf(when)).toEqual([expect.stringMatching(problem)])
  expect(nextTimes(when)).toHaveLength(1)
  const error = { code: 'INVALID_ARGUMENT', option, message: expect.stringMatching(problem) }
  expect(() => nextTimes(when, { strict: true })).toThrow(expect.objectContaining(error))
})

it.each<Schedule>([
  '/5 * * * *',
  '* /5 * * *',
  '0 /5 * * * *',
  '* */5 * * * *',
  '* * * * * *',
  'TZ=CET @daily',
  MINUTE,
])('with strict, nextTimes accepts %j, of which schedule does not warn', (when) => {
  expect(warningsOf(when)).toEqual([])
  expect(nextTimes(when, { after, strict: true })).toEqual(nextTimes(when, { after }))
})

it('with strict, nextTimes ignores the zone of an interval', () => {
  expect(nextTimes({ everyMs: MINUTE, timezone: 'BST' }, { strict: true })).toHaveLength(1)
})

it('with strict, nextTimes rejects an offset as the zone on every version of Node', () => {
  expect(() => nextTimes({ cron: '@daily', timezone: '+02:00' }, { strict: true })).toThrow(/^timezone /)
})

it('a pattern that never matches in its zone is rejected by nextTimes, and schedule warns of it', () => {
  const when = { cron: '* * 2 * 3 0L', timezone: 'Europe/Berlin' }
  expect(() => nextTimes(when)).toThrow(/^cron is invalid: no date matches the pattern in Europe\/Berlin/)
  expect(warningsOf(when)).toEqual([expect.stringMatching(/daylight saving skips all its times/)])
})

it('nextTimes returns no times after the year 9999, and does not blame the pattern', () => {
  for (const time of [8.64e15, Date.UTC(9999, 11, 31, 12)])
    expect(nextTimes('@daily', { after: new Date(time) })).toEqual([])
})

it('nextTimes takes the earliest valid Date as `after`', () => {
  expect(nextTimes('@hourly', { after: new Date(-8.64e15) })).toEqual([new Date(-8.64e15 + 60 * MINUTE)])
})

/** A job that runs every minute, and whose `nextRun` throws while `state.isBroken`. */
function jobWith(work: (state: { isBroken: boolean }, markDone: () => void) => void) {
  const world = new ObservedCluster()
  const node = world.start()
  const state = { isBroken: false }
  const minutes: number[] = []
  const nextRun = (time: Date) => {
    if (state.isBroken) throw new Error('no calendar')
    return new Date((Math.floor(time.getTime() / MINUTE) + 1) * MINUTE)
  }
  node.leases.schedule('job', { nextRun }, { restartInterrupted: true }, async ({ scheduledFor, markDone }) => {
    minutes.push(scheduledFor.getUTCMinutes())
    await sleepOn(node, SECOND)
    work(state, markDone)
  })
  return { world, state, minutes }
}

it('a nextRun that throws while the job waits is reported, and the schedule goes on', async () => {
  const { world, state, minutes } = jobWith(() => {})
  await world.advanceTo(1.5 * MINUTE)
  state.isBroken = true
  await world.advanceTo(2 * MINUTE + 2 * SECOND)
  state.isBroken = false
  await world.advanceTo(3.5 * MINUTE)
  expect(minutes).toEqual([1, 2, 3])
  expect(world.events('work-failed')[0]).toMatchObject({ cause: { message: 'no calendar' }, retryInMs: SECOND })
})

it.each([false, true])('a nextRun that throws as a run ends does not repeat the run (markDone: %s)', async (marks) => {
  const { world, state, minutes } = jobWith((each, markDone) => {
    each.isBroken = minutes.length === 1
    if (marks) markDone()
  })
  await world.advanceTo(1.5 * MINUTE)
  state.isBroken = false
  await world.advanceTo(2.5 * MINUTE)
  expect([minutes, world.events('run-interrupted')]).toEqual([[1, 2], []])
  expect((await world.readTaskStatus('schedule')).runs.map(({ outcome }) => outcome)).toEqual(['ok', 'ok'])
})

it('a nextRun that returns undefined after its last date runs that date', async () => {
  const world = new ObservedCluster()
  const dates = [1, 2].map((minute) => new Date(MIDNIGHT + minute * MINUTE))
  const runs: Date[] = []
  const timetable = { nextRun: (time: Date) => dates.find((date) => date > time) as Date }
  world.start().leases.schedule('job', timetable, ({ scheduledFor }) => runs.push(scheduledFor))
  await world.advanceTo(5 * MINUTE)
  expect([runs, world.events('work-failed')]).toEqual([dates, []])
})
