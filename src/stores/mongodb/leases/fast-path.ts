// Acquires and releases an uncontended key in one round trip each, instead of two.
import type { Random } from '../../../core/random.js'
import type { AcquireRequest, Granted, Refused, ReleaseOutcome } from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import { BoundedMap } from '../../shared/versioned/bounded-map.js'
import { Documents, type Snapshot, UPSERT } from '../driver/documents.js'
import type { MongodbDriver, Request } from '../driver/driver.js'
import { codeOf, DUPLICATE_KEY } from '../driver/failure.js'
import { applyRequest, LAYOUT } from './layout.js'

/** A lease without waiters, which certainly has not expired before `untilMs` on the local clock. */
interface Releasable {
  readonly snapshot: Snapshot<protocol.KeyState>
  readonly untilMs: number
}

export class FastPath {
  readonly documents: Documents<protocol.KeyState>
  readonly #random: Random
  /** The keys that were busy when this process last saw them. */
  readonly #busy = new BoundedMap<Releasable | null>(10_000)

  constructor(driver: MongodbDriver, random: Random) {
    this.documents = new Documents(driver, { ...LAYOUT, onSettled: this.#remember.bind(this) }, random)
    this.#random = random
  }

  /** Returns undefined if the acquire needs a whole step. */
  async acquire(asked: AcquireRequest, request: Request): Promise<protocol.Step<Granted | Refused> | undefined> {
    const { key, claim, holder, ttlMs, meta, limit = 1, replaces } = asked
    if (limit > 1 || replaces !== undefined || this.#busy.has(key)) return undefined
    const { driver } = this.documents
    const sentMs = driver.clock.monoMs()
    const filter = { _id: key, format: LAYOUT.format, busy: { $ne: true }, lastEnded: { $ne: claim } }
    const update = {
      $set: { busy: true, version: this.#random.claim(), request: JSON.stringify({ claim, holder, ttlMs, meta }) },
      $currentDate: { stamp: true, requestedAt: true },
    }
    try {
      const document = await driver.send({ ...request, writes: true }, (collection, limits) =>
        collection.findOneAndUpdate(filter, update, { ...UPSERT, ...limits }),
      )
      this.#remember(key, this.documents.snapshotOf(key, document), sentMs)
      return applyRequest(document)
    } catch (error) {
      // If the key is busy, the filter matches nothing, and the upsert collides with the key's document.
      if (codeOf(error) === DUPLICATE_KEY) return undefined
      throw error
    }
  }

  /** Swaps on the remembered version. Returns undefined if the release needs a whole step. */
  async release(key: string, claim: string, request: Request): Promise<protocol.Step<ReleaseOutcome> | undefined> {
    const known = this.#busy.get(key)
    if (known?.snapshot.state.claim !== claim || this.documents.driver.clock.monoMs() >= known.untilMs) return undefined
    this.#busy.delete(key)
    const { state, nowMs } = known.snapshot
    const step = protocol.release(state, claim, nowMs)
    if ((await this.documents.swap(key, request, known.snapshot, step.state)) === undefined) return undefined
    if (!protocol.isForgettable(step.state, nowMs)) this.#busy.set(key, null)
    return step
  }

  #remember(key: string, snapshot: Snapshot<protocol.KeyState>, sentMs: number): void {
    const { state, nowMs } = snapshot
    const isReleasable = protocol.isHeldExclusively(state, nowMs) && state.queue.length === 0
    if (protocol.isForgettable(state, nowMs)) this.#busy.delete(key)
    else this.#busy.set(key, isReleasable ? { snapshot, untilMs: sentMs + (state.expiresMs - nowMs) / 2 } : null)
  }
}
