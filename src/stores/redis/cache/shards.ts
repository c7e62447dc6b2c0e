// Finds one hash tag for each primary of a Cluster. A command with such a tag reaches the current primary of its
// shard, even if the client's own list of primaries is out of date.
import { slotOf } from '../driver/slot.js'

interface Range {
  readonly from: number
  readonly to: number
}

/** `reply` is the answer to CLUSTER SLOTS. */
export function shardTags(reply: unknown): string[] {
  const widest = new Map<string, Range>()
  for (const [from, to, primary] of reply as [number, number, unknown[]][]) {
    const node = primary.slice(0, 3).join()
    const known = widest.get(node)
    if (known === undefined || to - from > known.to - known.from) widest.set(node, { from, to })
  }
  return Array.from(widest.values(), tagIn)
}

function tagIn({ from, to }: Range): string {
  for (let n = 0; ; n++) {
    const slot = slotOf(String(n))
    if (slot >= from && slot <= to) return `{${n}}`
  }
}
