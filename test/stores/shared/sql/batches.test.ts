// The retries of an operation whose row is locked.
import { expect, it } from 'vitest'
import { runUnbatched } from '../../../../src/stores/shared/sql/batches.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  [300, 100],
  [2_000, 500],
  [10_000, 1_000],
])('a call of %i ms stops retrying a locked row %i ms before its timeout', async (timeoutMs, reservedMs) => {
  const clock = new VirtualClock()
  const endMs = clock.monoMs() + timeoutMs
  const locks = { clock, seeLocks: 'pg_locks', isLocked: () => true }
  const refused = runUnbatched(locks, 'a release', { timeoutMs }, () => clock.advance(10))
  await expect(refused).rejects.toMatchObject({ outcome: 'none' })
  expect(endMs - clock.monoMs()).toSatisfy((leftMs: number) => Math.abs(leftMs - reservedMs) <= 10)
})
