// Finding a schedule's times within a range. `latestTimeBetween` uses a binary search, which must be correct and cheap.
import { Cron } from 'croner'
import { expect, it, vi } from 'vitest'
import { dueUntilMs, nextStartTime, startTimeOf } from '../../../src/tasks/schedule/jitter.js'
import { createNextTimeFn, latestTimeBetween, timesBetween } from '../../../src/tasks/schedule/times.js'
import { seededRandom } from '../../../src/testing/index.js'

const MINUTE = 60_000
const HOUR = 3_600_000

it('latestTimeBetween agrees with a linear search on 2,000 random schedules', () => {
  const random = seededRandom(1)
  const randomTime = () => Math.floor(random.unit() * 200)

  for (let round = 0; round < 2_000; round++) {
    const times = Array.from({ length: round % 40 }, randomTime).sort((a, b) => a - b)
    const afterMs = randomTime()
    const untilMs = randomTime()
    const nextTime = (fromMs: number) => times.find((time) => time > fromMs) ?? Number.POSITIVE_INFINITY

    const expected = times.filter((time) => time > afterMs && time <= untilMs).at(-1)
    expect(latestTimeBetween(nextTime, afterMs, untilMs)).toBe(expected)
  }
})

it('with jitter, the due runs and the next start agree with a linear search on 2,000 random schedules', () => {
  const random = seededRandom(1)
  const randomTime = () => 1 + Math.floor(random.unit() * 200)

  for (let round = 0; round < 2_000; round++) {
    const times = Array.from({ length: round % 40 }, randomTime).sort((a, b) => a - b)
    const next = (fromMs: number) => times.find((time) => time > fromMs) ?? Number.POSITIVE_INFINITY
    const schedule = { next, jitter: { maxMs: randomTime(), fraction: random.unit() } }
    const startOf = (time: number) => startTimeOf(schedule, time)
    const nowMs = randomTime()

    expect(times.filter((time) => startOf(time) < time || startOf(time) >= next(time))).toEqual([])
    const untilMs = dueUntilMs(schedule, nowMs)
    expect(times.filter((time) => time <= untilMs)).toEqual(times.filter((time) => startOf(time) <= nowMs))
    expect(nextStartTime(schedule, nowMs)).toBe(Math.min(...times.map(startOf).filter((ms) => ms > nowMs)))
  }
})

it('latestTimeBetween searches a year of an every-second schedule with fewer than 100 calls', () => {
  const nextTime = vi.fn(createNextTimeFn(new Cron('* * * * * *')))

  expect(latestTimeBetween(nextTime, Date.UTC(2025, 0, 1), Date.UTC(2026, 0, 1) + 500)).toBe(Date.UTC(2026, 0, 1))
  expect(nextTime.mock.calls.length).toBeLessThan(100)
})

// In Berlin, 02:30 does not exist on the first day, and occurs twice on the second.
it.each(['2026-03-29', '2026-10-25'])('on %s, when daylight saving changes, a job for 02:30 is due once', (day) => {
  const nextTime = createNextTimeFn(new Cron('30 2 * * *', { timezone: 'Europe/Berlin' }))
  const midnightMs = Date.parse(day)
  expect(timesBetween(nextTime, midnightMs, midnightMs + 12 * HOUR, 10)).toHaveLength(1)

  // At any moment of that night, the next time is in the future, and the latest time is none or that same one.
  const latestTimes = new Set<number | undefined>([undefined])
  for (let nowMs = midnightMs; nowMs < midnightMs + 5 * HOUR; nowMs += 10 * MINUTE) {
    expect(nextTime(nowMs)).toBeGreaterThan(nowMs)
    latestTimes.add(latestTimeBetween(nextTime, midnightMs, nowMs))
  }
  expect([...latestTimes]).toEqual([undefined, nextTime(midnightMs)])
})
