// The invalidations that wait for the end of an outage of the store. batches.ts explains why some are sent twice.
import type { Clock } from '../../core/clock.js'
import { splitIntoChunks } from '../../core/lists.js'
import { sleep } from '../../core/sleep.js'
import { CLEAR_PROPAGATION_MS } from '../time.js'
import { clearsNamespace, isAppliedAtomically, NAMES_PER_CALL_MAX, toPlainInvalidation } from './batches.js'
import { CACHE_EPOCH, type CacheBackend, type Invalidation } from './contract.js'

/** If the queue reaches this size, its contents are replaced by one invalidation that clears the whole cache. */
const QUEUED_MAX = 100_000

type ById = Map<string, Invalidation>
type Snapshot = readonly (readonly [id: string, invalidation: Invalidation])[]
type Send = (invalidations: readonly Invalidation[]) => Promise<void>

export class OutageQueue {
  readonly #store: CacheBackend
  readonly #clock: Clock
  readonly #undelivered: ById = new Map()
  /** These may have overtaken an undelivered invalidation. They are sent again when none is left. */
  readonly #repeats: ById = new Map()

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
    this.#makeRoom()
    if (kind === 'end-write') this.#undelivered.set(`${name} ${invalidation.token}`, invalidation)
    else {
      this.#undelivered.set(name, this.#merged(invalidation))
      this.#repeats.delete(name)
    }
  }

  /** Call this before sending invalidations past the queue. */
  repeatIfOvertaking(invalidations: readonly Invalidation[]): void {
    if (this.#undelivered.size === 0) return
    this.#makeRoom()
    this.#repeat(invalidations)
  }

  /** Sends the present contents of the queue. After a failure, the next call continues with the part that failed. */
  async deliver(send: Send): Promise<void> {
    const parts = splitIntoChunks([...this.#undelivered], NAMES_PER_CALL_MAX)
    for (const part of parts) {
      const batch = invalidationsOf(part)
      await send(batch)
      const takesEffectLate = this.size > 1 && batch.some(clearsNamespace)
      if (takesEffectLate) await sleep(this.#clock, CLEAR_PROPAGATION_MS)
      if (takesEffectLate || parts.length > 1 || !isAppliedAtomically(this.#store, batch)) this.#repeat(batch)
      removeSent(this.#undelivered, part)
    }
    if (this.#undelivered.size > 0) return
    for (const part of splitIntoChunks([...this.#repeats], NAMES_PER_CALL_MAX)) {
      await send(invalidationsOf(part))
      removeSent(this.#repeats, part)
    }
  }

  #repeat(invalidations: readonly Invalidation[]): void {
    for (const one of invalidations) if (one.kind !== 'end-write') this.#repeats.set(one.name, this.#merged(one))
  }

  /** A precaution does not take the place of an invalidation that a write depends on. */
  #merged(invalidation: Invalidation): Invalidation {
    const queued = [this.#undelivered.get(invalidation.name), this.#repeats.get(invalidation.name)]
    return toPlainInvalidation(queued.find((one) => one !== undefined && !isPrecaution(one)) ?? invalidation)
  }

  #makeRoom(): void {
    if (this.size < QUEUED_MAX) return
    this.#repeats.clear()
    this.#undelivered.clear()
    this.#undelivered.set(CACHE_EPOCH, { kind: 'epoch', name: CACHE_EPOCH })
  }
}

/** If the application invalidated the same name again during the call, the newer invalidation stays queued. */
function removeSent(queued: ById, part: Snapshot): void {
  for (const [id, sent] of part) if (queued.get(id) === sent) queued.delete(id)
}

const invalidationsOf = (part: Snapshot): Invalidation[] => part.map(([, invalidation]) => invalidation)

const isPrecaution = (one: Invalidation): boolean => one.kind === 'entry' && one.isPrecaution === true
