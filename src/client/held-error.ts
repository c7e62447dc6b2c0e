// Makes the `LeaseHeldError` of a wait that has ended. A refusal names only one holder, so the store is asked for more.
import { LeaseHeldError } from '../core/errors.js'
import type { LeaseRecord } from '../protocol/contract.js'
import type { Context } from './context.js'
import type { LeaseSettings } from './options.js'
import type { Taken } from './waiter.js'

/** The caller's `waitMs` is over, so the error is not delayed for longer. It then lacks the details. */
const INSPECT_TIMEOUT_MS = 250

export class HeldErrors {
  readonly #context: Context
  /** Callers that give up on one key at the same time share a request. */
  readonly #inspections = new Map<string, Promise<LeaseRecord | null>>()

  constructor(context: Context) {
    this.#context = context
  }

  async of(taken: Taken, { limit }: LeaseSettings): Promise<LeaseHeldError> {
    const isObserved = this.#context.store.capabilities.clock === 'observed'
    const details = taken.own ?? detailsOf(await this.#inspect(taken.key), taken, limit)
    return new LeaseHeldError(taken.key, { ...taken, ...details }, taken.waitedMs, isObserved)
  }

  #inspect(key: string): Promise<LeaseRecord | null> {
    const { caller, store, prefix } = this.#context
    const inspection =
      this.#inspections.get(key) ??
      caller
        .run('an inspect', INSPECT_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
        .catch(() => null)
        .finally(() => this.#inspections.delete(key))
    this.#inspections.set(key, inspection)
    return inspection
  }
}

function detailsOf(record: LeaseRecord | null, taken: Taken, limit: number): { heldMs?: number; permits?: number } {
  if (record?.state !== 'held' || record.holder !== taken.holder) return {}
  const holders = record.holders ?? []
  const permits = Math.min(limit, ...holders.map((holder) => holder.limit))
  return { heldMs: record.heldMs, ...(permits > 1 && holders.length >= permits && { permits }) }
}
