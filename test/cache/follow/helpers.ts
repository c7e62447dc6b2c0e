// A cache whose follower does its periodic repair when a test asks for it.
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { type Clock, systemClock } from '../../../src/core/clock.js'
import { openCache } from '../helpers.js'

export function openCacheWithRepairControl() {
  let aheadMs = 0
  const clock: Clock = {
    monoMs: () => systemClock.monoMs() + aheadMs,
    wallMs: () => systemClock.wallMs() + aheadMs,
    setTimer: (ms, fire) => systemClock.setTimer(ms, fire),
  }
  const cache = openCache({ clock, store: new MemoryCacheStore(clock, new MemoryBudget(2 ** 26)) })
  const skipToRepair = () => {
    aheadMs += 30_000
  }
  return { ...cache, skipToRepair }
}
