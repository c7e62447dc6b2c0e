// Some commands have to reach every primary of a Cluster, but the client's list of primaries may be out of date. So
// this file finds, for each shard, a hash tag such as `{3}` that maps to one of the shard's slots. The Cluster routes a
// command with that tag in its key to the shard's current primary.
import { hashSlot } from './slot.js'

interface SlotRange {
  readonly from: number
  readonly to: number
}

/** `reply` is the answer to CLUSTER SLOTS. `prefix` precedes each tag in a key, and must have no hash tag itself. */
export function hashTagPerShard(reply: unknown, prefix = ''): string[] {
  const widestRangeByNode = new Map<string, SlotRange>()
  for (const [from, to, primary] of reply as [number, number, unknown[]][]) {
    // A node's description begins with its host, port and id.
    const node = primary.slice(0, 3).join()
    const widest = widestRangeByNode.get(node)
    if (widest === undefined || to - from > widest.to - widest.from) widestRangeByNode.set(node, { from, to })
  }
  return Array.from(widestRangeByNode.values(), (range) => findTagInRange(range, prefix))
}

function findTagInRange({ from, to }: SlotRange, prefix: string): string {
  for (let n = 0; ; n++) {
    const slot = hashSlot(`${prefix}{${n}}`)
    if (slot >= from && slot <= to) return `{${n}}`
  }
}
