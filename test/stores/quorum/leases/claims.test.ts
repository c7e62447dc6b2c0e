// @module-tag unit
// The quorum's memory of claims stays small, although lost leases are never released.
import { expect, it } from 'vitest'
import { ClaimRegistry } from '../../../../src/stores/quorum/leases/claims.js'

it('a quorum with many claims deletes the expired ones and keeps the others', () => {
  const claims = new ClaimRegistry()
  claims.getOrCreate('long', { holder: 'a', ttlMs: 60_000 }, 0)

  // The registry is pruned only once it has a thousand claims.
  for (let nowMs = 0; nowMs < 2_000; nowMs++) claims.getOrCreate(`short-${nowMs}`, { holder: 'a', ttlMs: 10 }, nowMs)

  expect(claims.get('long')).toBeDefined()
  expect(claims.get('short-0')).toBeUndefined()
  expect(claims.get('short-1999')).toBeDefined()
})
