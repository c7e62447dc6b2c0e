// Which keys of a client belong to elections, schedules and partitions. Monitoring needs to tell them from other keys:
// a standby that waits for days is healthy, but a caller that waits for minutes is not.
import type { LeaseKind } from '../core/telemetry.js'
import type { LeaseRecord } from '../protocol/contract.js'

/**
 * A suffix that marks a claim as a leader's. The claim is a safe place for the mark, because stores and other versions
 * of Holdfast never interpret it. `meta` cannot be used, because it belongs to the user.
 */
const LEADER_MARK = '.leader'

export const isLeaderClaim = (claim: string): boolean => claim.endsWith(LEADER_MARK)

const YEAR_MS = 365 * 86_400_000

/**
 * Reads a numeric field from a task's register: a lease with a very long ttl whose `meta` holds the task's state. A
 * user's key may have the same name, so the ttl and the field's type are checked.
 */
export function storedNumber(record: LeaseRecord | null | undefined, field: string): number | undefined {
  const value: unknown = record && record.ttlMs > YEAR_MS ? Object(record.meta)[field] : undefined
  return typeof value === 'number' ? value : undefined
}

export class TaskKinds {
  readonly #tasks = new Map<string, { readonly kind: LeaseKind; count: number }>()

  /** `done` resolves when the task has ended. */
  add(name: string, kind: LeaseKind, done: Promise<void>): void {
    const entry = this.#tasks.get(name) ?? { kind, count: 0 }
    this.#tasks.set(name, entry)
    entry.count++
    void done.then(() => --entry.count === 0 && this.#tasks.delete(name))
  }

  kindOf(key: string): LeaseKind {
    if (this.#tasks.size === 0) return 'lease'
    const kind = this.#tasks.get(key)?.kind
    if (kind !== undefined) return kind
    return this.#tasks.get(key.replace(/#(\d+|members)$/, ''))?.kind === 'partition' ? 'partition' : 'lease'
  }

  /** The text to append to a new claim for this key. */
  markOf(key: string): string {
    return this.#tasks.size > 0 && this.#tasks.get(key)?.kind === 'leader' ? LEADER_MARK : ''
  }

  all(): [name: string, kind: LeaseKind][] {
    return Array.from(this.#tasks, ([name, { kind }]) => [name, kind])
  }
}
