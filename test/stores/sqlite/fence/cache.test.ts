// A cache inside the synchronous `fence.transaction` of SQLite.
import { expect, it, onTestFinished, vi } from 'vitest'
import { MemoryCacheStore } from '../../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../../src/cache/local/memory-budget.js'
import { sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../../../src/testing/clock.js'
import { openCache } from '../../../cache/helpers.js'
import { makeUniqueGrant } from '../../shared/sql/lock-waits.js'
import { loadDriver } from '../drivers.js'

// A Redis client can send the first invalidation at once, and another process then caches the old row again.
it("an invalidation inside SQLite's fence.transaction reaches the store again after the commit", async () => {
  const db = new (await loadDriver('libsql'))(':memory:')
  onTestFinished(() => void db.close())
  const store = new MemoryCacheStore(new VirtualClock(), new MemoryBudget(1_000_000))
  const rows = openCache({ store }).namespace('rows', { load: (_: number) => 0 })
  const wasInTransaction: unknown[] = []
  vi.spyOn(store, 'invalidate').mockImplementation(async () => void wasInTransaction.push(Object(db).inTransaction))

  sqliteFence().transaction(db, makeUniqueGrant(), () => void rows.invalidate(1))
  await rows.invalidate(2)

  expect(wasInTransaction).toEqual([true, false, false])
})
