// Decides when a map in memory is pruned, without a timer. A pruning reads the whole map, so it waits until the map has
// grown by half. That costs a few reads for each new entry, and keeps the map below twice its live entries.

const GROWTH_FACTOR = 1.5
/** A smaller map is not worth pruning for its growth. */
const ENTRIES_MIN = 100

/** Returns the function to call before each write. It also prunes after `writesMax` writes, for a map that stops growing. */
export function createPruneTrigger(
  map: ReadonlyMap<string, unknown>,
  writesMax: number,
  prune: () => unknown,
): () => void {
  let writes = 0
  let dueSize = ENTRIES_MIN
  return () => {
    if (++writes < writesMax && map.size < dueSize) return
    prune()
    writes = 0
    dueSize = Math.max(ENTRIES_MIN, GROWTH_FACTOR * map.size)
  }
}
