// Which run of an entry the web UI and the CLI show as waiting for a permit.
import { expect, it } from 'vitest'
import { inferRunAwaitingPermit } from '../../../src/tasks/health/permit-waits.js'

const NOW_MS = 100_000
const IDLE = { mayWaitForPermit: true, nextMs: 200_000, pausedMs: undefined, requestedMs: undefined }

it.each([
  ['no run is due', {}, undefined],
  ['a time has only just passed', { nextMs: 98_000 }, undefined],
  ['a time has passed', { nextMs: 90_000 }, 'scheduled'],
  ['no permit is in use', { nextMs: 90_000, mayWaitForPermit: false }, undefined],
  ['the entry is removed', { nextMs: 90_000, isRemoved: true }, undefined],
  ['the entry is paused', { nextMs: 90_000, pausedMs: 0 }, undefined],
  ['no process may have noticed a request', { requestedMs: 80_000 }, undefined],
  ['a request is old, during a pause', { requestedMs: 60_000, pausedMs: 0 }, 'request'],
  ['an attempt is planned', { nextAttemptMs: 110_000 }, undefined],
  ['an attempt is due', { nextAttemptMs: 90_000 }, 'attempt'],
  ['a run was interrupted', { willRestart: true }, 'restart'],
])('if %s (%o), the run that waits for a permit is %s', (_, state, waiting) => {
  expect(inferRunAwaitingPermit({ ...IDLE, ...state }, NOW_MS)).toBe(waiting)
})
