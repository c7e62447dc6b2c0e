// An operation whose row is locked is retried, but not until its timeout: a response that came too late would leave the
// outcome unknown. The last quarter of the timeout is reserved, but at least 100 ms and at most 1 s.
import { expect, it } from 'vitest'
import { runUnbatched } from '../../../../src/stores/shared/sql/batches.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  [300, 100],
  [2_000, 500],
  [10_000, 1_000],
])('a call with a timeout of %i ms stops retrying a locked row %i ms early', async (timeoutMs, reservedMs) => {
  const clock = new VirtualClock()
  const deadlineMs = clock.monoMs() + timeoutMs
  const attemptMs = 10
  const alwaysLocked = { clock, seeLocks: 'pg_locks', isLocked: () => true }

  const release = runUnbatched(alwaysLocked, 'a release', { timeoutMs }, () => clock.advance(attemptMs))

  await expect(release).rejects.toMatchObject({ outcome: 'none' })
  expect(deadlineMs - clock.monoMs()).toSatisfy((leftMs: number) => Math.abs(leftMs - reservedMs) <= attemptMs)
})
