// Tasks (elections, schedules and partitions) are built on leases, but monitoring must tell them from ordinary locks. A
// candidate in an election may wait for days and be healthy, whereas a wait of minutes for a lock is a problem. So each
// task registers its name here, and its keys are recognized by their form:
//
//   NAME                   an election or a schedule
//   NAME#7, NAME#members   a partition, and the membership of its group
//   SET:ID                 an entry of a schedule set, which has one schedule per item, such as a tenant
//   SET#permits            the semaphore that limits the set's concurrent runs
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
  /** `count` is a reference count, because several tasks can have the same name. */
  readonly #tasksByName = new Map<string, { readonly kind: LeaseKind; count: number }>()
  readonly #scheduleSetNames: string[] = []
  /** Lets the metrics reader notice a new task. */
  onAdd: (() => void) | undefined

  add(name: string, kind: LeaseKind, ended: Promise<void>): void {
    const registration = this.#tasksByName.get(name) ?? { kind, count: 0 }
    this.#tasksByName.set(name, registration)
    registration.count++

    void ended.then(() => {
      registration.count--
      if (registration.count === 0) this.#tasksByName.delete(name)
    })
    this.onAdd?.()
  }

  /** Registers a schedule set, in this client and process-wide, until `ended` resolves. Its entries call `add`. */
  addSet(name: string, ended: Promise<unknown>): void {
    telemetry.sets ??= []
    for (const setNames of [this.#scheduleSetNames, telemetry.sets]) {
      setNames.push(name)
      void ended.then(() => setNames.splice(setNames.indexOf(name), 1))
    }
  }

  setOf(scheduleName: string): string | undefined {
    return this.#scheduleSetNames.find((setName) => scheduleName.startsWith(`${setName}:`))
  }

  emptySets(): string[] {
    const taskNames = this.#scheduleSetNames.length === 0 ? [] : [...this.#tasksByName.keys()]
    return this.#scheduleSetNames.filter((setName) => !taskNames.some((name) => name.startsWith(`${setName}:`)))
  }

  isPermits(key: string): boolean {
    return (
      this.#scheduleSetNames.length > 0 && this.#scheduleSetNames.some((setName) => key === setName + PERMITS_SUFFIX)
    )
  }

  /** Returns `lease` for an ordinary lock. */
  kindOf(key: string): LeaseKind {
    if (this.isPermits(key)) return 'schedule'
    if (this.#tasksByName.size === 0) return 'lease'

    const kind = this.#tasksByName.get(key)?.kind
    if (kind !== undefined) return kind
    return this.#tasksByName.get(key.replace(/#(\d+|members)$/, ''))?.kind === 'partition' ? 'partition' : 'lease'
  }

  /** The suffix for the id (claim) of a new lease on this key, by which other processes recognize the lease's kind. */
  markOf(key: string): string {
    if (this.isPermits(key)) return PERMIT_CLAIM_SUFFIX
    return this.#tasksByName.size > 0 && this.#tasksByName.get(key)?.kind === 'leader' ? LEADER_CLAIM_SUFFIX : ''
  }

  all(): [name: string, kind: LeaseKind][] {
    return Array.from(this.#tasksByName, ([name, { kind }]) => [name, kind])
  }
}
