// An index of the copies of entries that this process keeps in memory. An invalidation names an entry or a tag, and the
// index finds the copies to drop. An invalidation can also arrive while a value is still being fetched. That value must
// not become a copy, so the index remembers recent invalidations too.
import type { BudgetItem, MemoryBudget } from './memory-budget.js'

/**
 * When the index has remembered this many invalidated names, it forgets them all. For a read that is running at that
 * moment, the index cannot tell whether the entry was invalidated. So the value of that read does not become a copy.
 */
const RECENT_MAX = 10_000
/** The memory that one name takes in the index, apart from its characters. */
const INDEX_BYTES = 250

export class LocalCopyIndex {
  /** Counts invalidations. A read notes this number before it fetches a value, and passes it to `add` as `since`. */
  generation = 0
  readonly #budget: MemoryBudget
  readonly #byName = new Map<string, Set<BudgetItem>>()
  readonly #recent = new Map<string, number>()
  #forgottenAt = 0

  constructor(budget: MemoryBudget) {
    this.#budget = budget
  }

  /**
   * Registers a copy under the names of its entry and its tags. Returns undefined if the copy is too large, or if one
   * of the names was invalidated after the generation `since`.
   */
  add(names: readonly string[], since: number, bytes: number, onRemoved: () => void): BudgetItem | undefined {
    if (this.wasInvalidated(names, since)) return undefined
    const item: BudgetItem = {
      bytes: bytes === 0 ? 0 : names.reduce((sum, name) => sum + 2 * name.length + INDEX_BYTES, bytes),
      wasRead: false,
      onRemoved: () => {
        for (const name of names) {
          const items = this.#byName.get(name)
          if (items?.delete(item) && items.size === 0) this.#byName.delete(name)
        }
        onRemoved()
      },
    }
    if (!this.#budget.add(item)) return undefined
    for (const name of names) this.#byName.set(name, (this.#byName.get(name) ?? new Set<BudgetItem>()).add(item))
    return item
  }

  wasInvalidated(names: readonly string[], since: number): boolean {
    return since < this.#forgottenAt || names.some((name) => (this.#recent.get(name) ?? 0) > since)
  }

  remove(item: BudgetItem | undefined): void {
    this.#budget.remove(item)
  }

  invalidate(name: string): void {
    if (this.#recent.size >= RECENT_MAX) this.#forgetRecent()
    this.#recent.set(name, ++this.generation)
    for (const item of this.#byName.get(name) ?? []) this.remove(item)
  }

  invalidateAll(): void {
    this.#forgetRecent()
    for (const items of this.#byName.values()) for (const item of items) this.remove(item)
  }

  #forgetRecent(): void {
    this.#recent.clear()
    this.#forgottenAt = ++this.generation
  }
}
