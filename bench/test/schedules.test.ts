// @module-tag unit
// The schedules benchmark must not report a time for a scheduler that misbehaved. It therefore checks that each entry
// ran exactly once, and that the runs kept to the concurrency limit.
import { expect, it } from 'vitest'
import { checkRuns } from '../measure/schedules.js'

const ENTRY_COUNT = 3
const CONCURRENCY_LIMIT = 2

/** Each run lasts 50 ms. */
const createRuns = (...runs: [id: number, startMs: number][]) =>
  runs.map(([id, startMs]) => ({ id, startMs, endMs: startMs + 50, endWallMs: 0 }))

it('checkRuns accepts three runs with a limit of two if the third starts just as the first ends', () => {
  const runs = createRuns([1, 0], [2, 10], [3, 50])

  expect(() => checkRuns(runs, ENTRY_COUNT, CONCURRENCY_LIMIT)).not.toThrow()
})

it.each([
  ['2 of 3 entries ran', createRuns([1, 0], [2, 100], [2, 200])],
  ['3 entries had 4 runs', createRuns([1, 0], [2, 100], [3, 200], [1, 300])],
  // Entry 3 starts 1 ms before entry 1 ends.
  ['3 runs worked together, with a limit of 2', createRuns([3, 49], [1, 0], [2, 10])],
])('checkRuns throws if %s', (message, runs) => {
  expect(() => checkRuns(runs, ENTRY_COUNT, CONCURRENCY_LIMIT)).toThrow(message)
})
