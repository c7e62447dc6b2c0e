// The web UI and the CLI show when an entry of a schedule set is waiting for a permit. Such waits are not stored, so
// they are inferred from a run that is late while permits are in use. A run is late 5 s after it was due, or 30 s
// after a manual request, because a process may take that long to notice the request.
import { expect, it } from 'vitest'
import { inferRunAwaitingPermit } from '../../../src/tasks/health/permit-waits.js'

const NOW_MS = 100_000
const IDLE_ENTRY = { mayWaitForPermit: true, nextMs: 200_000, pausedMs: undefined, requestedMs: undefined }

it.each([
  ['no run is due', {}, undefined],
  ['a run was due 2 s ago', { nextMs: 98_000 }, undefined],
  ['a run was due 10 s ago', { nextMs: 90_000 }, 'scheduled'],
  ['a run is late, but no permit is in use', { nextMs: 90_000, mayWaitForPermit: false }, undefined],
  ['a run is late, but the entry is removed', { nextMs: 90_000, isRemoved: true }, undefined],
  ['a run is late, but the entry is paused', { nextMs: 90_000, pausedMs: 0 }, undefined],
  ['a manual run was requested 20 s ago', { requestedMs: 80_000 }, undefined],
  ['a manual run of a paused entry was requested 40 s ago', { requestedMs: 60_000, pausedMs: 0 }, 'request'],
  ['a retry is due in 10 s', { nextAttemptMs: 110_000 }, undefined],
  ['a retry was due 10 s ago', { nextAttemptMs: 90_000 }, 'attempt'],
  ['an interrupted run is to be restarted', { willRestart: true }, 'restart'],
])('if %s (%o), the kind of run that waits for a permit is %s', (_, state, expectedKind) => {
  expect(inferRunAwaitingPermit({ ...IDLE_ENTRY, ...state }, NOW_MS)).toBe(expectedKind)
})
