// @module-tag unit
// The MySQL store polls for waiters, but not for the standbys of elections.

import { createPool } from 'mysql2/promise'
import { expect, it } from 'vitest'
import { LEADER_CLAIM_SUFFIX } from '../../../../src/protocol/claims.js'
import { mysqlStore } from '../../../../src/stores/mysql/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  { claim: `standby${LEADER_CLAIM_SUFFIX}`, polls: 0 },
  { claim: 'waiter', polls: 1 },
])('watching a key for the claim $claim schedules $polls polls', async ({ claim, polls }) => {
  // The time never advances, so the pool never connects.
  const pool = createPool({})
  const clock = new VirtualClock()
  const store = mysqlStore(pool, { clock })

  store.watch('k', { claim, signal: new AbortController().signal })

  expect(clock.pending).toBe(polls)

  await store.close()
  await pool.end()
})
