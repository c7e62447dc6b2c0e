// Keeps the entries that a cache holds in process memory within `maxMemoryBytes`. Eviction follows the CLOCK (second
// chance) algorithm: items wait in a queue, and a read only sets the item's `wasRead` flag. To free memory, the item at
// the front is evicted. If that item has the flag, it loses the flag and moves to the back instead.
import { Fifo, type FifoNode } from '../../core/fifo.js'

export interface BudgetItem {
  readonly bytes: number
  wasRead: boolean
  /** Removes the item from the maps in which its owner keeps it. */
  onRemoved(): void
}

const BYTES_PER_CHARACTER = 2
const OVERHEAD_BYTES_PER_ITEM = 400
const BYTES_PER_OBJECT = 48
const BYTES_PER_MEMBER = 8
/** A Date needs extra memory, because `deepFreeze` overrides every setter on each instance. */
const BYTES_PER_DATE = 200

export const estimateItemBytes = (name: string, text: string): number =>
  BYTES_PER_CHARACTER * (name.length + text.length) + OVERHEAD_BYTES_PER_ITEM

export function estimateDecodedBytes(text: string): number {
  const count = (substring: string): number => {
    let occurrences = 0
    for (let index = text.indexOf(substring); index >= 0; index = text.indexOf(substring, index + 1)) occurrences++
    return occurrences
  }
  const objectCount = count('[') + count('{')
  return BYTES_PER_OBJECT * objectCount + BYTES_PER_MEMBER * count(',') + BYTES_PER_DATE * count('["Date"')
}

export class MemoryBudget {
  readonly #maxBytes: number
  readonly #queue = new Fifo<BudgetItem>()
  readonly #queueNodes = new Map<BudgetItem, FifoNode<BudgetItem>>()
  #usedBytes = 0

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes
  }

  /** Returns false if the item is larger than the whole budget. */
  add(item: BudgetItem): boolean {
    if (item.bytes > this.#maxBytes) return false

    while (this.#usedBytes + item.bytes > this.#maxBytes) {
      const oldest = this.#queue.shift() as BudgetItem
      if (oldest.wasRead) this.#queueNodes.set(oldest, this.#queue.push(oldest))
      else this.remove(oldest)
      oldest.wasRead = false
    }

    this.#usedBytes += item.bytes
    this.#queueNodes.set(item, this.#queue.push(item))
    return true
  }

  remove(item: BudgetItem | undefined): void {
    const node = item && this.#queueNodes.get(item)
    if (item === undefined || node === undefined) return

    this.#queue.remove(node)
    this.#queueNodes.delete(item)
    this.#usedBytes -= item.bytes
    item.onRemoved()
  }
}
