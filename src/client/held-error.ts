// Makes the `LeaseHeldError` of a wait that has ended. The store's refusal names one holder and little else, so the key
// is inspected for the details.
import { LeaseHeldError } from '../core/errors.js'
import type { LeaseRecord } from '../protocol/contract.js'
import type { ClientContext } from './context.js'
import type { LeaseSettings } from './options.js'
import { readTaskStateNumber } from './task-kinds.js'
import type { KeyHeldResult } from './waiter.js'

/** Short, because the caller's `waitMs` is already over. After this timeout, the error is made without the details. */
const INSPECT_TIMEOUT_MS = 250

export class HeldErrorFactory {
  readonly #context: ClientContext
  /**
   * The inspections in flight, by key. If several callers stop waiting for a key together, they share one inspection.
   */
  readonly #inspections = new Map<string, Promise<LeaseRecord | null>>()

  constructor(context: ClientContext) {
    this.#context = context
  }

  async create(taken: KeyHeldResult, { limit }: LeaseSettings): Promise<LeaseHeldError> {
    const isObserved = this.#context.store.capabilities.clock === 'observed'
    const [details, task] = await Promise.all([this.#detailsOf(taken, limit), this.#taskOf(taken.key)])
    return new LeaseHeldError(taken.key, { ...taken, ...details, task }, taken.waitedMs, isObserved)
  }

  async #detailsOf(taken: KeyHeldResult, limit: number): Promise<object> {
    // A call that has not waited for this client's own lease fails without a request.
    if (taken.own !== undefined && taken.waitedMs < INSPECT_TIMEOUT_MS) return taken.own
    const record = await this.#inspect(taken.key)
    if (taken.own === undefined) return detailsOf(record, taken, limit)
    const holders = record?.state === 'held' ? (record.holders ?? [record]) : []
    return { ...taken.own, hasEnded: record !== null && !holders.some(({ holder }) => holder === taken.holder) }
  }

  /**
   * Names the schedule or the group of partitions that uses this key, if any. For example, `order#42` may be an
   * ordinary key, or partition 42 of the group `order`. A group stores its number of partitions under the key
   * `order#plan`, so this method reads that key to decide.
   */
  async #taskOf(key: string): Promise<string | undefined> {
    const [, name, suffix] = /^(.+)#(last|plan|members|0|[1-9]\d{0,3})$/su.exec(key) ?? []
    if (name === undefined) return undefined
    if (suffix === 'last')
      return readTaskStateNumber(await this.#inspect(key), 'last') === undefined ? undefined : `the schedule "${name}"`
    const count = readTaskStateNumber(await this.#inspect(`${name}#plan`), 'count')
    return count === undefined || Number(suffix) >= count ? undefined : `the partitions "${name}"`
  }

  #inspect(key: string): Promise<LeaseRecord | null> {
    const { caller, store, prefix } = this.#context
    const inspection =
      this.#inspections.get(key) ??
      caller
        .run('an inspection', INSPECT_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
        .catch(() => null)
        .finally(() => this.#inspections.delete(key))
    this.#inspections.set(key, inspection)
    return inspection
  }
}

function detailsOf(
  record: LeaseRecord | null,
  taken: KeyHeldResult,
  limit: number,
): { heldMs?: number; permits?: number } {
  if (record?.state !== 'held' || record.holder !== taken.holder) return {}
  const holders = record.holders ?? []
  const permits = Math.min(limit, ...holders.map((holder) => holder.limit))
  return { heldMs: record.heldMs, ...(permits > 1 && holders.length >= permits && { permits }) }
}
