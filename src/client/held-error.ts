// A caller that gives up waiting for a lock gets a `LeaseHeldError`, whose message should explain what was in the way.
// The store's refusal names one holder and little else, so this file inspects the key's record for details.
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
  /** By key, so that callers that give up together share one inspection. */
  readonly #inspectionsInFlight = new Map<string, Promise<LeaseRecord | null>>()

  constructor(context: ClientContext) {
    this.#context = context
  }

  async create(refusal: KeyHeldResult, { limit }: LeaseSettings): Promise<LeaseHeldError> {
    const storeHasNoClock = this.#context.store.capabilities.clock === 'observed'
    const [details, task] = await Promise.all([
      this.#fetchHolderDetails(refusal, limit),
      this.#findOwningTask(refusal.key),
    ])
    return new LeaseHeldError(refusal.key, { ...refusal, ...details, task }, refusal.waitedMs, storeHasNoClock)
  }

  async #fetchHolderDetails(refusal: KeyHeldResult, limit: number): Promise<object> {
    // `own` is set if this client itself holds the key. After little or no waiting, fail without asking the store.
    if (refusal.own !== undefined && refusal.waitedMs < INSPECT_TIMEOUT_MS) return refusal.own

    const record = await this.#tryInspect(refusal.key)
    if (refusal.own === undefined) return describeOtherHolder(record, refusal, limit)

    // The store may have ended this client's lease without the client having noticed yet.
    const holders = record?.state === 'held' ? (record.holders ?? [record]) : []
    return { ...refusal.own, hasEnded: record !== null && !holders.some(({ holder }) => holder === refusal.holder) }
  }

  /**
   * Names the task that uses this key, if any. A schedule uses `NAME#last`, and a group of partitions uses `NAME#plan`,
   * `NAME#members` and `NAME#0` onwards. But `order#42` may also be an ordinary key, so this method checks the task's
   * stored state: here, whether `order#plan` lists more than 42 partitions.
   */
  async #findOwningTask(key: string): Promise<string | undefined> {
    const [, taskName, suffix] = /^(.+)#(last|plan|members|0|[1-9]\d{0,3})$/su.exec(key) ?? []
    if (taskName === undefined) return undefined

    if (suffix === 'last')
      return readTaskStateNumber(await this.#tryInspect(key), 'last') === undefined
        ? undefined
        : `the schedule "${taskName}"`

    const partitionCount = readTaskStateNumber(await this.#tryInspect(`${taskName}#plan`), 'count')
    return partitionCount === undefined || Number(suffix) >= partitionCount ? undefined : `the partitions "${taskName}"`
  }

  #tryInspect(key: string): Promise<LeaseRecord | null> {
    const { caller, store, prefix } = this.#context
    const inspection =
      this.#inspectionsInFlight.get(key) ??
      caller
        .run('an inspection', INSPECT_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
        .catch(() => null)
        .finally(() => this.#inspectionsInFlight.delete(key))
    this.#inspectionsInFlight.set(key, inspection)
    return inspection
  }
}

/** `permits` is set if the key is a full semaphore. Its size is the smallest `limit` of the caller or a holder. */
function describeOtherHolder(
  record: LeaseRecord | null,
  refusal: KeyHeldResult,
  limit: number,
): { heldMs?: number; permits?: number } {
  if (record?.state !== 'held' || record.holder !== refusal.holder) return {}

  const holders = record.holders ?? []
  const permits = Math.min(limit, ...holders.map((holder) => holder.limit))
  return { heldMs: record.heldMs, ...(permits > 1 && holders.length >= permits && { permits }) }
}
