// `nextTimes`, and timetables whose `nextRun` misbehaves.
import { expect, it } from 'vitest'
import { nextTimes, type Schedule } from '../../../src/index.js'
import { MIDNIGHT } from '../cluster.js'
import { MINUTE, pause, SECOND, World } from '../health/world.js'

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
      errorOf(() => new World().start().leases.schedule('job', when, () => {})),
    )
  },
)

it.each([{ count: 0 }, { count: 1_001 }, { after: '2026-01-01' }, { after: new Date(Number.NaN) }, { cout: 3 }])(
  'nextTimes rejects the options %j',
  (options) => expect(() => nextTimes('@daily', options as never)).toThrow(/^(count|after|cout) /),
)

/** A job that runs every minute, and whose `nextRun` throws while `state.isBroken`. */
function jobWith(work: (state: { isBroken: boolean }, markDone: () => void) => void) {
  const world = new World()
  const node = world.start()
  const state = { isBroken: false }
  const minutes: number[] = []
  const nextRun = (time: Date) => {
    if (state.isBroken) throw new Error('no calendar')
    return new Date((Math.floor(time.getTime() / MINUTE) + 1) * MINUTE)
  }
  node.leases.schedule('job', { nextRun }, { restartInterrupted: true }, async ({ scheduledFor, markDone }) => {
    minutes.push(scheduledFor.getUTCMinutes())
    await pause(node, SECOND)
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
  expect((await world.task('schedule')).runs.map(({ outcome }) => outcome)).toEqual(['ok', 'ok'])
})

it('a nextRun that returns undefined after its last date runs that date', async () => {
  const world = new World()
  const dates = [1, 2].map((minute) => new Date(MIDNIGHT + minute * MINUTE))
  const runs: Date[] = []
  const timetable = { nextRun: (time: Date) => dates.find((date) => date > time) as Date }
  world.start().leases.schedule('job', timetable, ({ scheduledFor }) => runs.push(scheduledFor))
  await world.advanceTo(5 * MINUTE)
  expect([runs, world.events('work-failed')]).toEqual([dates, []])
})
