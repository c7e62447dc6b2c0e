// Some commands have to reach every primary of a Cluster, but the client's list of primaries may be out of date. So
// this file finds, for each shard, a hash tag such as `{3}` that maps to one of the shard's slots. The Cluster routes a
// command with that tag in its key to the shard's current primary.
import { hashSlot } from './slot.js'

interface Range {
  readonly from: number
  readonly to: number
}

/** `reply` is the answer to CLUSTER SLOTS. `prefix` precedes each tag in a key, and must have no hash tag itself. */
export function hashTagPerShard(reply: unknown, prefix = ''): string[] {
  const widest = new Map<string, Range>()
  for (const [from, to, primary] of reply as [number, number, unknown[]][]) {
    const node = primary.slice(0, 3).join()
    const known = widest.get(node)
    if (known === undefined || to - from > known.to - known.from) widest.set(node, { from, to })
  }
  return Array.from(widest.values(), (range) => tagIn(range, prefix))
}

function tagIn({ from, to }: Range, prefix: string): string {
  for (let n = 0; ; n++) {
    const slot = hashSlot(`${prefix}{${n}}`)
    if (slot >= from && slot <= to) return `{${n}}`
  }
}
