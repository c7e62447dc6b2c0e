// Records which keys belong to a client's tasks: its elections, schedules and partitions. Monitoring treats these keys
// differently. A candidate in an election may wait for days and be healthy, whereas a wait of minutes for an ordinary
// lock is a problem.
import { PERMITS_SUFFIX } from '../core/keys.js'
import { type LeaseKind, telemetry } from '../core/telemetry.js'
import { LEADER_CLAIM_SUFFIX, PERMIT_CLAIM_SUFFIX } from '../protocol/claims.js'
import type { LeaseRecord } from '../protocol/contract.js'

const YEAR_MS = 365 * 86_400_000

/**
 * A task stores its state in the `meta` of a lease with a very long ttl, under a key such as `orders#plan`. This
 * function reads one number from that state. An application could use the same key for an ordinary lock, so the result
 * is undefined unless the ttl is over a year and the field is a number.
 */
export function readTaskStateNumber(record: LeaseRecord | null | undefined, field: string): number | undefined {
  const value: unknown = record && record.ttlMs > YEAR_MS ? Object(record.meta)[field] : undefined
  return typeof value === 'number' ? value : undefined
}

export class TaskKinds {
  readonly #tasks = new Map<string, { readonly kind: LeaseKind; count: number }>()
  /** The names of the sets of schedules. Their entries are tasks of their own. */
  readonly #sets: string[] = []
  onAdd: (() => void) | undefined

  /** `done` resolves when the task has ended. */
  add(name: string, kind: LeaseKind, done: Promise<void>): void {
    const entry = this.#tasks.get(name) ?? { kind, count: 0 }
    this.#tasks.set(name, entry)
    entry.count++
    void done.then(() => --entry.count === 0 && this.#tasks.delete(name))
    this.onAdd?.()
  }

  /** `done` resolves when the set and its entries have ended. */
  addSet(name: string, done: Promise<unknown>): void {
    telemetry.sets ??= []
    for (const names of [this.#sets, telemetry.sets]) {
      names.push(name)
      void done.then(() => names.splice(names.indexOf(name), 1))
    }
  }

  /** The set that has the schedule `name` as an entry. */
  setOf(name: string): string | undefined {
    return this.#sets.find((set) => name.startsWith(`${set}:`))
  }

  /** The sets without any entry. */
  emptySets(): string[] {
    const names = this.#sets.length === 0 ? [] : [...this.#tasks.keys()]
    return this.#sets.filter((set) => !names.some((name) => name.startsWith(`${set}:`)))
  }

  isPermits(key: string): boolean {
    return this.#sets.length > 0 && this.#sets.some((set) => key === set + PERMITS_SUFFIX)
  }

  kindOf(key: string): LeaseKind {
    if (this.isPermits(key)) return 'schedule'
    if (this.#tasks.size === 0) return 'lease'
    const kind = this.#tasks.get(key)?.kind
    if (kind !== undefined) return kind
    return this.#tasks.get(key.replace(/#(\d+|members)$/, ''))?.kind === 'partition' ? 'partition' : 'lease'
  }

  /** The text to append to a new claim for this key. */
  markOf(key: string): string {
    if (this.isPermits(key)) return PERMIT_CLAIM_SUFFIX
    return this.#tasks.size > 0 && this.#tasks.get(key)?.kind === 'leader' ? LEADER_CLAIM_SUFFIX : ''
  }

  all(): [name: string, kind: LeaseKind][] {
    return Array.from(this.#tasks, ([name, { kind }]) => [name, kind])
  }
}
