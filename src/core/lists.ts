// Helpers for working through many keys.
import { getOrInsert } from './maps.js'

/** Splits a list into parts of at most `size` items. */
export function splitIntoChunks<Item>(items: readonly Item[], size: number): (readonly Item[])[] {
  const parts: (readonly Item[])[] = []
  for (let at = 0; at < items.length; at += size) parts.push(items.slice(at, at + size))
  return parts
}

export function groupBy<Item, Group>(items: Iterable<Item>, groupOf: (item: Item) => Group): Map<Group, Item[]> {
  const groups = new Map<Group, Item[]>()
  for (const item of items) getOrInsert(groups, groupOf(item), () => []).push(item)
  return groups
}

/** Accepts one item or an array of them. */
export const ensureArray = <Item>(items: Item | readonly Item[]): readonly Item[] =>
  Array.isArray(items) ? items : [items as Item]
