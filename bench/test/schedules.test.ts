// The check that the benchmark of schedules makes of its runs.
import { expect, it } from 'vitest'
import { checkRuns } from '../measure/schedules.js'

const runsOf = (...runs: [id: number, startMs: number][]) =>
  runs.map(([id, startMs]) => ({ id, startMs, endMs: startMs + 50, endWallMs: 0 }))

it('three entries with a limit of two pass if the third starts as the first ends', () => {
  expect(() => checkRuns(runsOf([1, 0], [2, 10], [3, 50]), 3, 2)).not.toThrow()
})

it.each([
  ['2 of 3 entries ran', runsOf([1, 0], [2, 100], [2, 200])],
  ['3 entries had 4 runs', runsOf([1, 0], [2, 100], [3, 200], [1, 300])],
  ['3 runs worked together, with a limit of 2', runsOf([3, 49], [1, 0], [2, 10])],
])('the benchmark fails with "%s"', (message, runs) => {
  expect(() => checkRuns(runs, 3, 2)).toThrow(message)
})
