// Changing a lease normally takes two writes: one that gets the document with the server's time, and a compare-and-swap
// on its version (the slow path, in driver/documents.ts). For an uncontended key, this fast path needs only one:
//
// - An acquire stores the request itself if the key is unused. Readers compute the resulting state (layout.ts).
// - A renewal also stores its request, if the document still has the version that this process has cached.
// - A release computes the new state from the cached one, and stores it on the same condition.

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

/** An exclusive lease without waiters. */
interface UncontendedLease {
  readonly snapshot: DocumentSnapshot<protocol.KeyState>
  /** Until this monotonic time, halfway to its expiry, the lease has certainly not expired on the server. */
  readonly heldUntilMonoMs: number
}

const NEEDS_SLOW_PATH = null

export class FastPath {
  readonly documents: VersionedDocuments<protocol.KeyState>
  readonly #random: Random
  /** The keys that were in use when this process last saw them. */
  readonly #busyKeys = new BoundedMap<UncontendedLease | typeof NEEDS_SLOW_PATH>(10_000)

  constructor(driver: MongodbDriver, random: Random) {
    this.documents = new VersionedDocuments(
      driver,
      { ...LEASE_LAYOUT, onSettled: this.#cacheSnapshot.bind(this) },
      random,
    )
    this.#random = random
  }

  /** Returns undefined if the acquire needs the slow path. */
  async acquire(
    acquireRequest: AcquireRequest,
    driverRequest: DriverRequest,
  ): Promise<protocol.KeyTransition<Granted | Refused> | undefined> {
    const { key, claim, holder, ttlMs, meta = null, limit = 1, replaces } = acquireRequest
    if (limit > 1 || replaces !== undefined || this.#busyKeys.has(key)) return undefined

    const { driver } = this.documents
    const sentAtMs = driver.clock.monoMs()
    // `lastEnded` keeps a delayed retry of a claim that has already been released off the fast path.
    const filter = { _id: key, format: LEASE_LAYOUT.format, busy: { $ne: true }, lastEnded: { $ne: claim } }
    const update = buildRequestUpdate({ acquire: { claim, holder, ttlMs, meta } }, { version: this.#random.claim() })

    try {
      const document = await driver.send({ ...driverRequest, writes: true }, (collection, limits, db) => {
        checkDriverVersion(db)
        return collection.findOneAndUpdate(filter, update, { ...UPSERT_OPTIONS, ...limits })
      })
      this.#cacheSnapshot(key, this.documents.parseSnapshot(key, document), sentAtMs)
      return applyStoredRequest(document) as protocol.KeyTransition<Granted | Refused>
    } catch (error) {
      // If the key is busy, the filter matches nothing, and the upsert collides with the key's document.
      if (errorCodeOf(error) === DUPLICATE_KEY) return undefined
      throw error
    }
  }

  /** A `last` renewal can shorten the lease, and takes the slow path. */
  canRenew({ key, claim, last }: RenewRequest): boolean {
    return last !== true && this.#busyKeys.get(key)?.snapshot.state.claim === claim
  }

  /**
   * Stores the renewals in one command, each conditional on its cached version, and reads the documents back. A lease
   * is missing from the result if its document had another version.
   */
  async renew(leases: readonly RenewRequest[], driverRequest: DriverRequest): Promise<Map<RenewRequest, RenewOutcome>> {
    const { documents } = this
    const sentAtMs = documents.driver.clock.monoMs()
    const newVersion = this.#random.claim()

    const sentLeaseByKey = new Map<string, RenewRequest>()
    const operations = leases.flatMap((lease) => {
      const { key, claim, ttlMs } = lease
      const cachedSnapshot = this.#busyKeys.get(key)?.snapshot
      if (cachedSnapshot === undefined || sentLeaseByKey.has(key)) return []
      sentLeaseByKey.set(key, lease)
      const update = buildRequestUpdate(
        { renew: { claim, ttlMs } },
        { version: newVersion, state: JSON.stringify(cachedSnapshot.state) },
      )
      return { updateOne: { filter: { _id: key, version: cachedSnapshot.version }, update } }
    })

    const outcomes = new Map<RenewRequest, RenewOutcome>()
    if (operations.length === 0) return outcomes

    const writeRequest = { ...driverRequest, writes: true }
    await documents.driver.send(writeRequest, (collection, limits) =>
      collection.bulkWrite(operations, { ordered: false, ...limits }),
    )

    const snapshots = await documents.readAll(
      writeRequest,
      { _id: { $in: [...sentLeaseByKey.keys()] } },
      { clock: 'stamp' },
    )
    for (const [key, snapshot] of snapshots) {
      const lease = sentLeaseByKey.get(key) as RenewRequest
      const wasApplied = snapshot.version === newVersion
      // The timestamp of another write can be older than this call, so it does not show how long the lease has left.
      this.#cacheSnapshot(key, snapshot, wasApplied ? sentAtMs : Number.NEGATIVE_INFINITY)
      if (wasApplied) outcomes.set(lease, protocol.renew(snapshot.state, lease, snapshot.nowMs).answer)
    }
    return outcomes
  }

  /** Returns undefined if the release needs the slow path. */
  async release(
    key: string,
    claim: string,
    driverRequest: DriverRequest,
  ): Promise<protocol.KeyTransition<ReleaseOutcome> | undefined> {
    const cachedLease = this.#busyKeys.get(key)
    if (
      cachedLease?.snapshot.state.claim !== claim ||
      this.documents.driver.clock.monoMs() >= cachedLease.heldUntilMonoMs
    )
      return undefined

    this.#busyKeys.delete(key)
    const { state, nowMs } = cachedLease.snapshot
    const transition = protocol.release(state, claim, nowMs)
    const newVersion = await this.documents.compareAndSwap(key, driverRequest, cachedLease.snapshot, transition.state)
    if (newVersion === undefined) return undefined

    if (!protocol.isForgettable(transition.state, nowMs)) this.#busyKeys.set(key, NEEDS_SLOW_PATH)
    return transition
  }

  #cacheSnapshot(key: string, snapshot: DocumentSnapshot<protocol.KeyState>, sentAtMs: number): void {
    const { state, nowMs } = snapshot
    const isUncontended = protocol.isHeldExclusively(state, nowMs) && state.queue.length === 0
    if (protocol.isForgettable(state, nowMs)) this.#busyKeys.delete(key)
    else if (isUncontended) {
      const remainingMs = state.expiresMs - nowMs
      this.#busyKeys.set(key, { snapshot, heldUntilMonoMs: sentAtMs + remainingMs / 2 })
    } else this.#busyKeys.set(key, NEEDS_SLOW_PATH)
  }
}
