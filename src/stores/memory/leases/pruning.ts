// Decides when a map in memory is pruned, without a timer. A pruning reads the whole map, so it waits until the map has
// grown by half. That costs a few reads for each new entry, and keeps the map below twice its live entries.

const GROWTH_FACTOR = 1.5
/** A smaller map is not worth pruning for its growth. */
const ENTRIES_MIN = 100

/** Returns the function to call before each write. Even if the map stops growing, it prunes every `writesMax` calls. */
export function createPruneTrigger(
  map: ReadonlyMap<string, unknown>,
  writesMax: number,
  prune: () => unknown,
): () => void {
  let writesSincePrune = 0
  let pruneAtSize = ENTRIES_MIN
  return () => {
    writesSincePrune++
    if (writesSincePrune < writesMax && map.size < pruneAtSize) return
    prune()
    writesSincePrune = 0
    pruneAtSize = Math.max(ENTRIES_MIN, GROWTH_FACTOR * map.size)
  }
}
