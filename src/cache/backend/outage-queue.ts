// Holds the invalidations that could not be sent while the cache's store was down, and delivers them afterwards.
//
// They can arrive out of order. If a cached list is deleted before the product in it, a reader can rebuild the list
// from the stale product (see batches.ts). So those that may have overtaken another one are sent again at the end.
import type { Clock } from '../../core/clock.js'
import { splitIntoChunks } from '../../core/lists.js'
import { sleep } from '../../core/sleep.js'
import { CLEAR_PROPAGATION_MS } from '../time.js'
import { clearsNamespace, isAppliedAtomically, NAMES_PER_CALL_MAX, toPlainInvalidation } from './batches.js'
import { CACHE_EPOCH, type CacheBackend, type Invalidation } from './contract.js'

const QUEUED_MAX = 100_000

/** The id is the invalidated name. An 'end-write' releases one write's lock, so its id includes that write's token. */
type InvalidationsById = Map<string, Invalidation>
type QueueChunk = readonly (readonly [id: string, invalidation: Invalidation])[]
type Send = (invalidations: readonly Invalidation[]) => Promise<void>

export class OutageQueue {
  readonly #store: CacheBackend
  readonly #clock: Clock
  readonly #undelivered: InvalidationsById = new Map()
  readonly #repeats: InvalidationsById = new Map()

  constructor(store: CacheBackend, clock: Clock) {
    this.#store = store
    this.#clock = clock
  }

  get size(): number {
    return this.#undelivered.size + this.#repeats.size
  }

  get hasOnlyPrecautions(): boolean {
    return [...this.#undelivered.values(), ...this.#repeats.values()].every(isPrecaution)
  }

  add(invalidation: Invalidation): void {
    const { kind, name } = invalidation
    this.#replaceWithClearIfFull()
    if (kind === 'end-write') this.#undelivered.set(`${name} ${invalidation.token}`, invalidation)
    else {
      this.#undelivered.set(name, this.#mergeWithQueued(invalidation))
      this.#repeats.delete(name)
    }
  }

  /** Call this before sending invalidations directly, ahead of those in the queue. */
  repeatIfOvertaking(invalidations: readonly Invalidation[]): void {
    if (this.#undelivered.size === 0) return
    this.#replaceWithClearIfFull()
    this.#queueRepeats(invalidations)
  }

  /** Sends the present contents of the queue. After a failure, the next call continues with the chunk that failed. */
  async deliver(send: Send): Promise<void> {
    const chunks = splitIntoChunks([...this.#undelivered], NAMES_PER_CALL_MAX)
    for (const chunk of chunks) {
      const batch = toInvalidations(chunk)
      await send(batch)

      // Other processes take a while to notice that a namespace was cleared, and the repeat has to come after that.
      const takesEffectLate = this.size > 1 && batch.some(clearsNamespace)
      if (takesEffectLate) await sleep(this.#clock, CLEAR_PROPAGATION_MS)
      const mayBeOutOfOrder = takesEffectLate || chunks.length > 1 || !isAppliedAtomically(this.#store, batch)
      if (mayBeOutOfOrder) this.#queueRepeats(batch)
      removeSent(this.#undelivered, chunk)
    }

    if (this.#undelivered.size > 0) return
    for (const chunk of splitIntoChunks([...this.#repeats], NAMES_PER_CALL_MAX)) {
      await send(toInvalidations(chunk))
      removeSent(this.#repeats, chunk)
    }
  }

  #queueRepeats(invalidations: readonly Invalidation[]): void {
    for (const invalidation of invalidations)
      if (invalidation.kind !== 'end-write') this.#repeats.set(invalidation.name, this.#mergeWithQueued(invalidation))
  }

  /** Prefers the queued invalidation of the same name, so that a precaution never replaces a required one. */
  #mergeWithQueued(invalidation: Invalidation): Invalidation {
    const queued = [this.#undelivered.get(invalidation.name), this.#repeats.get(invalidation.name)]
    const required = queued.find((candidate) => candidate !== undefined && !isPrecaution(candidate))
    return toPlainInvalidation(required ?? invalidation)
  }

  #replaceWithClearIfFull(): void {
    if (this.size < QUEUED_MAX) return
    this.#repeats.clear()
    this.#undelivered.clear()
    this.#undelivered.set(CACHE_EPOCH, { kind: 'epoch', name: CACHE_EPOCH })
  }
}

/** If the application invalidated the same name again during the call, the newer invalidation stays queued. */
function removeSent(queued: InvalidationsById, chunk: QueueChunk): void {
  for (const [id, sent] of chunk) if (queued.get(id) === sent) queued.delete(id)
}

const toInvalidations = (chunk: QueueChunk): Invalidation[] => chunk.map(([, invalidation]) => invalidation)

/** A precaution is an invalidation that no write of the application depends on. */
const isPrecaution = (invalidation: Invalidation): boolean =>
  invalidation.kind === 'entry' && invalidation.isPrecaution === true
