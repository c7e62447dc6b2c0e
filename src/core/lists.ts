// Small array helpers.
import { getOrInsert } from './maps.js'

export function splitIntoChunks<Item>(items: readonly Item[], maxSize: number): (readonly Item[])[] {
  const chunks: (readonly Item[])[] = []
  for (let start = 0; start < items.length; start += maxSize) chunks.push(items.slice(start, start + maxSize))
  return chunks
}

export function groupBy<Item, Group>(items: Iterable<Item>, getGroup: (item: Item) => Group): Map<Group, Item[]> {
  const groups = new Map<Group, Item[]>()
  for (const item of items) getOrInsert(groups, getGroup(item), () => []).push(item)
  return groups
}

export const ensureArray = <Item>(items: Item | readonly Item[]): readonly Item[] =>
  Array.isArray(items) ? items : [items as Item]
