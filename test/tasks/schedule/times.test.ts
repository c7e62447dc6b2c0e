// The search for scheduled times.
import { Cron } from 'croner'
import { expect, it, vi } from 'vitest'
import { createNextTimeFn, latestTimeBetween, timesBetween } from '../../../src/tasks/schedule/times.js'
import { seededRandom } from '../../../src/testing/index.js'

it('the latest time of an irregular schedule is the one that a linear search finds', () => {
  const random = seededRandom(1)
  const draw = () => Math.floor(random.unit() * 200)
  for (let round = 0; round < 2_000; round++) {
    const times = Array.from({ length: round % 40 }, draw).sort((a, b) => a - b)
    const [after, until] = [draw(), draw()]
    const next = (from: number) => times.find((time) => time > from) ?? Number.POSITIVE_INFINITY
    expect(latestTimeBetween(next, after, until)).toBe(times.filter((time) => time > after && time <= until).at(-1))
  }
})

it('the latest of a year of seconds is found with fewer than 100 calls', () => {
  const next = vi.fn(createNextTimeFn(new Cron('* * * * * *')))
  expect(latestTimeBetween(next, Date.UTC(2025, 0, 1), Date.UTC(2026, 0, 1) + 500)).toBe(Date.UTC(2026, 0, 1))
  expect(next.mock.calls.length).toBeLessThan(100)
})

it.each(['2026-03-29', '2026-10-25'])('on %s, when daylight saving changes, a job for 02:30 has one time', (day) => {
  const next = createNextTimeFn(new Cron('30 2 * * *', { timezone: 'Europe/Berlin' }))
  const fromMs = Date.parse(day)
  expect(timesBetween(next, fromMs, fromMs + 12 * 3_600_000, 10)).toHaveLength(1)
  const found = new Set<number | undefined>([undefined])
  for (let time = fromMs; time < fromMs + 5 * 3_600_000; time += 600_000) {
    expect(next(time)).toBeGreaterThan(time)
    found.add(latestTimeBetween(next, fromMs, time))
  }
  expect([...found]).toEqual([undefined, next(fromMs)])
})
