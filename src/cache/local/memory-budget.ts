// Limits the memory of the entries that a cache keeps in its process. Eviction follows the CLOCK algorithm. Items wait
// in a queue, and a read only sets the item's flag `wasRead`. To make room, the item at the front is evicted. If that
// item has the flag, it loses the flag and moves to the back instead.
import { Fifo, type FifoNode } from '../../core/fifo.js'

export interface BudgetItem {
  readonly bytes: number
  wasRead: boolean
  /** Removes the item from the maps in which its owner keeps it. */
  onRemoved(): void
}

/** Estimates an item's memory: two bytes for each character, plus a fixed amount for the objects that hold the item. */
export const estimateItemBytes = (name: string, text: string): number => 2 * (name.length + text.length) + 400

/**
 * Estimates the memory of the objects, arrays and properties that decoding `text` creates. A Date needs extra memory,
 * because `deepFreeze` overrides every setter on each Date instance.
 */
export function estimateDecodedBytes(text: string): number {
  const count = (part: string): number => {
    let found = 0
    for (let at = text.indexOf(part); at >= 0; at = text.indexOf(part, at + 1)) found++
    return found
  }
  return 48 * (count('[') + count('{')) + 8 * count(',') + 200 * count('["Date"')
}

export class MemoryBudget {
  readonly #maxBytes: number
  readonly #queue = new Fifo<BudgetItem>()
  readonly #places = new Map<BudgetItem, FifoNode<BudgetItem>>()
  #bytes = 0

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** Makes room for an item. Returns false if it is larger than the whole budget. */
  add(item: BudgetItem): boolean {
    if (item.bytes > this.#maxBytes) return false
    while (this.#bytes + item.bytes > this.#maxBytes) {
      const oldest = this.#queue.shift() as BudgetItem
      if (oldest.wasRead) this.#places.set(oldest, this.#queue.push(oldest))
      else this.remove(oldest)
      oldest.wasRead = false
    }
    this.#bytes += item.bytes
    this.#places.set(item, this.#queue.push(item))
    return true
  }

  remove(item: BudgetItem | undefined): void {
    const place = item && this.#places.get(item)
    if (item === undefined || place === undefined) return
    this.#queue.remove(place)
    this.#places.delete(item)
    this.#bytes -= item.bytes
    item.onRemoved()
  }
}
