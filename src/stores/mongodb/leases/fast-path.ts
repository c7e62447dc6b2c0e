// Acquires, renews and releases an uncontended key with one write each, instead of two.

import { BoundedMap } from '../../../core/bounded-map.js'
import type { Random } from '../../../core/random.js'
import type {
  AcquireRequest,
  Granted,
  Refused,
  ReleaseOutcome,
  RenewOutcome,
  RenewRequest,
} from '../../../protocol/contract.js'
import * as protocol from '../../../protocol/protocol.js'
import { checkDriverVersion } from '../driver/client.js'
import { type DocumentSnapshot, UPSERT_OPTIONS, VersionedDocuments } from '../driver/documents.js'
import type { DriverRequest, MongodbDriver } from '../driver/driver.js'
import { DUPLICATE_KEY, errorCodeOf } from '../driver/failure.js'
import { applyStoredRequest, buildRequestUpdate, LEASE_LAYOUT } from './layout.js'

/** A lease without waiters, which certainly has not expired before `untilMs` on the local clock. */
interface Uncontended {
  readonly snapshot: DocumentSnapshot<protocol.KeyState>
  readonly untilMs: number
}

export class FastPath {
  readonly documents: VersionedDocuments<protocol.KeyState>
  readonly #random: Random
  /** The keys that were busy when this process last saw them. */
  readonly #busy = new BoundedMap<Uncontended | null>(10_000)

  constructor(driver: MongodbDriver, random: Random) {
    this.documents = new VersionedDocuments(driver, { ...LEASE_LAYOUT, onSettled: this.#remember.bind(this) }, random)
    this.#random = random
  }

  /** Returns undefined if the acquire needs a whole step. */
  async acquire(
    asked: AcquireRequest,
    request: DriverRequest,
  ): Promise<protocol.KeyTransition<Granted | Refused> | undefined> {
    const { key, claim, holder, ttlMs, meta = null, limit = 1, replaces } = asked
    if (limit > 1 || replaces !== undefined || this.#busy.has(key)) return undefined
    const { driver } = this.documents
    const sentMs = driver.clock.monoMs()
    const filter = { _id: key, format: LEASE_LAYOUT.format, busy: { $ne: true }, lastEnded: { $ne: claim } }
    const update = buildRequestUpdate({ acquire: { claim, holder, ttlMs, meta } }, { version: this.#random.claim() })
    try {
      const document = await driver.send({ ...request, writes: true }, (collection, limits, db) => {
        checkDriverVersion(db)
        return collection.findOneAndUpdate(filter, update, { ...UPSERT_OPTIONS, ...limits })
      })
      this.#remember(key, this.documents.parseSnapshot(key, document), sentMs)
      return applyStoredRequest(document) as protocol.KeyTransition<Granted | Refused>
    } catch (error) {
      // If the key is busy, the filter matches nothing, and the upsert collides with the key's document.
      if (errorCodeOf(error) === DUPLICATE_KEY) return undefined
      throw error
    }
  }

  canRenew({ key, claim, last }: RenewRequest): boolean {
    return last !== true && this.#busy.get(key)?.snapshot.state.claim === claim
  }

  /**
   * Stores the renewals in one command, each on its remembered version, and reads the documents back. A lease is
   * missing from the result if its document had another version.
   */
  async renew(leases: readonly RenewRequest[], request: DriverRequest): Promise<Map<RenewRequest, RenewOutcome>> {
    const { documents } = this
    const sentMs = documents.driver.clock.monoMs()
    const version = this.#random.claim()
    const sent = new Map<string, RenewRequest>()
    const operations = leases.flatMap((lease) => {
      const { key, claim, ttlMs } = lease
      const before = this.#busy.get(key)?.snapshot
      if (before === undefined || sent.has(key)) return []
      sent.set(key, lease)
      const update = buildRequestUpdate({ renew: { claim, ttlMs } }, { version, state: JSON.stringify(before.state) })
      return { updateOne: { filter: { _id: key, version: before.version }, update } }
    })
    const outcomes = new Map<RenewRequest, RenewOutcome>()
    if (operations.length === 0) return outcomes
    const writing = { ...request, writes: true }
    await documents.driver.send(writing, (to, limits) => to.bulkWrite(operations, { ordered: false, ...limits }))
    const stored = await documents.readAll(writing, { _id: { $in: [...sent.keys()] } }, { clock: 'stamp' })
    for (const [key, after] of stored) {
      const lease = sent.get(key) as RenewRequest
      const isOwn = after.version === version
      // The stamp of another write can be older than this call, so it says nothing about the time that is left.
      this.#remember(key, after, isOwn ? sentMs : Number.NEGATIVE_INFINITY)
      if (isOwn) outcomes.set(lease, protocol.renew(after.state, lease, after.nowMs).answer)
    }
    return outcomes
  }

  /** Swaps on the remembered version. Returns undefined if the release needs a whole step. */
  async release(
    key: string,
    claim: string,
    request: DriverRequest,
  ): Promise<protocol.KeyTransition<ReleaseOutcome> | undefined> {
    const known = this.#busy.get(key)
    if (known?.snapshot.state.claim !== claim || this.documents.driver.clock.monoMs() >= known.untilMs) return undefined
    this.#busy.delete(key)
    const { state, nowMs } = known.snapshot
    const step = protocol.release(state, claim, nowMs)
    if ((await this.documents.compareAndSwap(key, request, known.snapshot, step.state)) === undefined) return undefined
    if (!protocol.isForgettable(step.state, nowMs)) this.#busy.set(key, null)
    return step
  }

  #remember(key: string, snapshot: DocumentSnapshot<protocol.KeyState>, sentMs: number): void {
    const { state, nowMs } = snapshot
    const isUncontended = protocol.isHeldExclusively(state, nowMs) && state.queue.length === 0
    if (protocol.isForgettable(state, nowMs)) this.#busy.delete(key)
    else this.#busy.set(key, isUncontended ? { snapshot, untilMs: sentMs + (state.expiresMs - nowMs) / 2 } : null)
  }
}
