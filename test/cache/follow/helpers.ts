// A cache on the real clock, which a test can skip ahead so that its follower repairs the triggers at the next poll.
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { openCache } from '../helpers.js'

/** How often a follower maintains the change log, which includes the repair. */
const MAINTENANCE_INTERVAL_MS = 30_000

export function openCacheWithRepairControl() {
  let skippedMs = 0
  const clock: Clock = {
    monoMs: () => systemClock.monoMs() + skippedMs,
    wallMs: () => systemClock.wallMs() + skippedMs,
    setTimer: (ms, fire) => systemClock.setTimer(ms, fire),
  }
  const cache = openCache({ clock, store: new MemoryCacheStore(clock, new MemoryBudget(2 ** 26)) })

  const skipToRepair = () => {
    skippedMs += MAINTENANCE_INTERVAL_MS
  }
  return { ...cache, skipToRepair }
}
