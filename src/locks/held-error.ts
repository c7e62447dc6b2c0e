// A caller that gives up waiting for a lock gets a `LeaseHeldError`, whose message should explain what was in the way.
// The store's refusal names one holder and little else, so this file inspects the key's record for details.
import { LeaseHeldError } from '../core/errors.js'
import type { LeaseRecord } from '../protocol/contract.js'
import type { LocksContext } from './context.js'
import type { LeaseSettings } from './options.js'
import { readTaskStateNumber } from './task-kinds.js'
import type { KeyHeldResult } from './waiter.js'

/** Short, because the caller's `waitMs` is already over. After this timeout, the error is made without the details. */
const INSPECT_TIMEOUT_MS = 250

/** A schedule uses the key `NAME#last`. Partitions use `NAME#plan`, `NAME#members`, and `NAME#0` onwards. */
const TASK_KEY = /^(.+)#(last|plan|members|0|[1-9]\d{0,3})$/su

interface HolderDetails {
  readonly heldMs?: number
  /** The size of the semaphore, if the key is one and is full. */
  readonly permits?: number
  readonly isOwn?: true
  /** The store has ended this client's lease, but the client has not noticed yet. */
  readonly hasEnded?: boolean
}

export class HeldErrorFactory {
  readonly #context: LocksContext
  /** By key, so that callers that give up together share one inspection. */
  readonly #inspectionsInFlight = new Map<string, Promise<LeaseRecord | null>>()

  constructor(context: LocksContext) {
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

  async #fetchHolderDetails(refusal: KeyHeldResult, limit: number): Promise<HolderDetails> {
    const { own: ownLease } = refusal
    const hasBarelyWaited = refusal.waitedMs < INSPECT_TIMEOUT_MS
    if (ownLease !== undefined && hasBarelyWaited) return ownLease

    const record = await this.#tryInspect(refusal.key)
    if (ownLease === undefined) return describeOtherHolder(record, refusal, limit)
    return { ...ownLease, hasEnded: record !== null && !isHeldBy(record, refusal.holder) }
  }

  /**
   * Names the task that uses this key, if any. `order#42` may also be an ordinary key, so this method checks the task's
   * stored state: here, whether `order#plan` lists more than 42 partitions.
   */
  async #findOwningTask(key: string): Promise<string | undefined> {
    const [, taskName, suffix] = TASK_KEY.exec(key) ?? []
    if (taskName === undefined) return undefined

    if (suffix === 'last') {
      const lastRunTime = readTaskStateNumber(await this.#tryInspect(key), 'last')
      return lastRunTime === undefined ? undefined : `the schedule "${taskName}"`
    }

    const partitionCount = readTaskStateNumber(await this.#tryInspect(`${taskName}#plan`), 'count')
    if (partitionCount === undefined) return undefined
    const isBeyondLastPartition = Number(suffix) >= partitionCount // false for `plan` and `members`, which give NaN
    return isBeyondLastPartition ? undefined : `the partitions "${taskName}"`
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

function isHeldBy(record: LeaseRecord | null, holderName: string): boolean {
  // Only a semaphore's record has `holders`. A plain lock's record describes its one holder itself.
  const holders = record?.state === 'held' ? (record.holders ?? [record]) : []
  return holders.some(({ holder }) => holder === holderName)
}

function describeOtherHolder(record: LeaseRecord | null, refusal: KeyHeldResult, limit: number): HolderDetails {
  if (record?.state !== 'held' || record.holder !== refusal.holder) return {}

  const holders = record.holders ?? []
  const permits = Math.min(limit, ...holders.map((holder) => holder.limit))
  const { heldMs } = record
  const isFullSemaphore = permits > 1 && holders.length >= permits
  return isFullSemaphore ? { heldMs, permits } : { heldMs }
}
