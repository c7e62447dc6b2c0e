// A process keeps copies of cache entries in its memory. An invalidation names an entry or a tag (a label for a group
// of entries), and this index finds the copies to drop.
//
// An invalidation can also arrive while a value is still being fetched, and that stale value must not become a copy.
// So a read notes `generation` before it fetches, and `add` rejects the value if it has been invalidated since.
import type { BudgetItem, MemoryBudget } from './memory-budget.js'

/** At this size, the history of invalidations is cleared. Fetches that are running then count as invalidated. */
const HISTORY_NAMES_MAX = 10_000
const OVERHEAD_BYTES_PER_NAME = 250

export class LocalCopyIndex {
  /** A logical clock that advances with each invalidation. */
  generation = 0
  readonly #budget: MemoryBudget
  readonly #copiesByName = new Map<string, Set<BudgetItem>>()
  /** The generation at which each name was last invalidated. */
  readonly #invalidationHistory = new Map<string, number>()
  #historyStartGeneration = 0

  constructor(budget: MemoryBudget) {
    this.#budget = budget
  }

  /**
   * Registers a copy under the names of its entry and its tags. Returns undefined if the copy is too large, or if one
   * of the names was invalidated after `sinceGeneration`. With 0 `bytes`, the names are not counted either.
   */
  add(names: readonly string[], sinceGeneration: number, bytes: number, onRemoved: () => void): BudgetItem | undefined {
    if (this.wasInvalidated(names, sinceGeneration)) return undefined

    const item: BudgetItem = {
      bytes: bytes === 0 ? 0 : names.reduce((sum, name) => sum + 2 * name.length + OVERHEAD_BYTES_PER_NAME, bytes),
      wasRead: false,
      onRemoved: () => {
        for (const name of names) {
          const items = this.#copiesByName.get(name)
          if (items?.delete(item) && items.size === 0) this.#copiesByName.delete(name)
        }
        onRemoved()
      },
    }

    if (!this.#budget.add(item)) return undefined
    for (const name of names)
      this.#copiesByName.set(name, (this.#copiesByName.get(name) ?? new Set<BudgetItem>()).add(item))
    return item
  }

  wasInvalidated(names: readonly string[], sinceGeneration: number): boolean {
    return (
      sinceGeneration < this.#historyStartGeneration ||
      names.some((name) => (this.#invalidationHistory.get(name) ?? 0) > sinceGeneration)
    )
  }

  remove(item: BudgetItem | undefined): void {
    this.#budget.remove(item)
  }

  invalidate(name: string): void {
    if (this.#invalidationHistory.size >= HISTORY_NAMES_MAX) this.#clearHistory()
    this.#invalidationHistory.set(name, ++this.generation)
    for (const item of this.#copiesByName.get(name) ?? []) this.remove(item)
  }

  invalidateAll(): void {
    this.#clearHistory()
    for (const items of this.#copiesByName.values()) for (const item of items) this.remove(item)
  }

  #clearHistory(): void {
    this.#invalidationHistory.clear()
    this.#historyStartGeneration = ++this.generation
  }
}
