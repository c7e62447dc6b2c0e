// The reads and writes of a namespace with the option `owners`. Each key belongs to a partition, and the process that
// holds the partition's lease owns the key. The owner answers reads from a copy in its memory. Other processes read the
// database.
//
// A copy is valid only under the lease that the process held before it loaded the value. If the process loses that
// lease and acquires the partition again, the copy stays invalid. Another owner may have written the row in between.
import { deferred } from '../../core/deferred.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { PartitionLease, Partitions, PartitionsForCache } from '../../tasks/partitions/types.js'
import type { CacheContext } from '../context.js'
import { tagName } from '../names.js'
import type { EpochTracker } from '../read/epoch-tracker.js'
import type { Payload } from '../read/flight-outcome.js'
import {
  type Loader,
  type NamespaceSource,
  splitIntoConcurrentRounds,
  splitPerLoaderCall,
  type Target,
} from '../read/source.js'
import type { ReadResult } from '../read/store-reader.js'
import type { PeekedEntry } from '../read/verifier.js'
import type { CacheKey } from '../types.js'
import { type BudgetItem, estimateItemBytes } from './memory-budget.js'

/**
 * How long a write's entries are not cached after the write has failed in this process. The write may still commit
 * until the database ends its transaction. `fence.transaction` tells the database to end a transaction that has been
 * idle for 30 seconds. This constant matches that timeout.
 */
const FAILED_WRITE_MS = 30_000

interface Copy {
  readonly item: BudgetItem
  readonly lease: PartitionLease
  readonly epoch: string
  readonly loadedMs: number
  readonly expiresAtMs: number
  readonly payload: string
}

interface OwnedWrite {
  /** Aborts when this process must give up the ownership of any of the keys. */
  readonly signal: AbortSignal
  readonly end: () => void
}

export class OwnedKeys<Key extends CacheKey, Value> {
  readonly #context: CacheContext
  readonly #source: NamespaceSource<Key, Value>
  readonly #owners: PartitionsForCache
  readonly #epoch: EpochTracker
  readonly #copies = new Map<string, Copy>()
  /** The running loads that have not been invalidated, by entry name. Each resolves to the encoded value. */
  readonly #loads = new Map<string, Promise<Payload>>()
  /** How many writes of each entry are running. */
  readonly #writes = new Map<string, number>()

  constructor(context: CacheContext, source: NamespaceSource<Key, Value>, owners: Partitions) {
    this.#context = context
    this.#source = source
    this.#owners = owners as PartitionsForCache
    this.#epoch = context.epochTrackerFor(source.namespace)
  }

  async read(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<ReadResult<Value>[]> {
    const { subscriber, time } = this.#context
    // Values of this namespace are never put into the cache's store. The store is needed only for the epoch, and to
    // deliver the invalidations of other processes.
    const status = this.#epoch.statusIfTrusted(time.now()) ?? (await this.#epoch.fetchStatus().catch(() => undefined))
    if (status !== undefined) subscriber.ensureSubscribed()
    const payloads = new Map<string, Payload | undefined>(
      targets.map((target) => [target.name, this.#cached(target, status?.epoch)]),
    )
    const misses = targets.filter(({ name }) => payloads.get(name) === undefined)
    this.#source.stats.memoryHits += targets.length - misses.length
    this.#source.stats.misses += misses.length
    const { verifier } = this.#source
    if (verifier !== undefined)
      for (const { key, name } of targets) if (payloads.get(name) !== undefined) verifier.onHit(key)
    for (const part of splitIntoConcurrentRounds(loader, misses)) {
      const loaded = await this.#resolve(part, loader, status?.epoch)
      for (const [i, { name }] of part.entries()) payloads.set(name, loaded[i])
    }
    return targets.map(({ name }) => ({ value: this.#source.decode(payloads.get(name) as Payload) }))
  }

  async peek(targets: readonly Target<Key>[]): Promise<(PeekedEntry | undefined)[]> {
    const { time } = this.#context
    const { epoch } = this.#epoch.statusIfTrusted(time.now()) ?? (await this.#epoch.fetchStatus())
    return targets.map((target) => {
      const copy = this.#cached(target, epoch) === undefined ? undefined : this.#copies.get(target.name)
      return copy && { version: copy, payload: copy.payload, ageMs: time.now() - copy.loadedMs }
    })
  }

  /**
   * Rejects with NotOwnerError if this process does not own every key. If the process owns them all, this method delays
   * any handover of the keys' partitions until the caller calls `end`. Without this delay, another process could become
   * the owner during the write, and cache the old row just before the write commits.
   */
  async beginWrite(keys: readonly Key[]): Promise<OwnedWrite> {
    const { promise: ended, resolve: end } = deferred()
    const signals = new Set<AbortSignal>()
    try {
      for (const id of keys.map(idOf)) {
        const take = () => this.#owners.leaseForWrite(id, ended)
        // If this process lacks the lease, `owners.run` rejects with an error that names the owner.
        signals.add((take() ?? (await this.#owners.run(id, (lease) => take() ?? lease))).signal)
      }
    } catch (error) {
      end()
      throw error
    }
    return { signal: signals.size === 1 ? ([...signals][0] as AbortSignal) : AbortSignal.any([...signals]), end }
  }

  /**
   * Stops caching these entries until the caller's transaction ends. Other processes read the database, so they see the
   * new row as soon as it is committed. This process learns of the commit slightly later. If it kept a copy, it could
   * return the old row after another process has returned the new row.
   */
  suspendCaching(names: readonly string[]): void {
    const { copies, time, transactions } = this.#context
    const count = (change: number): void => {
      for (const name of names) {
        const writes = (this.#writes.get(name) ?? 0) + change
        if (writes === 0) this.#writes.delete(name)
        else this.#writes.set(name, writes)
        copies.invalidate(name)
      }
    }
    count(1)
    transactions.atEnd((hasFailed) =>
      hasFailed ? time.setBackgroundTimer(FAILED_WRITE_MS, () => count(-1)) : count(-1),
    )
  }

  #cached({ key, name }: Target<Key>, epoch: string | undefined): string | undefined {
    const lease = this.#owners.leaseOf(idOf(key))
    const copy = this.#copies.get(name)
    if (copy === undefined || copy.lease !== lease || copy.epoch !== epoch) return undefined
    if (this.#context.time.now() >= Math.min(copy.expiresAtMs, this.#context.subscriber.trustedUntilMs))
      return undefined
    copy.item.wasRead = true
    return copy.payload
  }

  /**
   * Returns the values of the missed keys, and shares loads with other reads.
   *
   * If a key is already being loaded, this read first waits for that load to end. The load usually leaves a valid copy
   * in memory, and this read returns the copy.
   *
   * If there is no valid copy, the row may have changed since the load began. So the key must be loaded again. All
   * reads that have waited share this second load.
   */
  async #resolve(misses: readonly Target<Key>[], loader: Loader<Key, Value>, epoch?: string): Promise<Payload[]> {
    if (this.#context.loadLimit.isInsideLoad) return this.#load(misses, loader, undefined)
    await Promise.allSettled(misses.map(({ name }) => this.#loads.get(name)))
    const payloads = new Map(misses.map((miss) => [miss.name, this.#cached(miss, epoch) ?? this.#loads.get(miss.name)]))
    const distinct = [...new Map(misses.map((miss) => [miss.name, miss])).values()]
    const left = distinct.filter(({ name }) => payloads.get(name) === undefined)
    for (const part of splitPerLoaderCall(loader, left)) {
      const loading = this.#load(part, loader, epoch)
      for (const [i, { name }] of part.entries()) {
        const payload = loading.then((all) => all[i] as Payload)
        payloads.set(name, this.#share(name, payload))
      }
    }
    return Promise.all(misses.map(({ name }) => payloads.get(name) as Payload | Promise<Payload>))
  }

  /**
   * Lets other reads share the load. The load is registered in `copies` as if it were a copy. An invalidation of the
   * entry then removes the load from `#loads`, so that later reads do not wait for an outdated value.
   */
  #share(name: string, payload: Promise<Payload>): Promise<Payload> {
    const { copies } = this.#context
    const item = copies.add([name], copies.generation, 0, () => this.#loads.delete(name))
    const shared = payload.finally(() => copies.remove(item))
    this.#loads.set(name, shared)
    return shared
  }

  async #load(targets: readonly Target<Key>[], loader: Loader<Key, Value>, epoch?: string): Promise<Payload[]> {
    const { copies, time } = this.#context
    const source = this.#source
    const leases = targets.map(({ key }) => this.#owners.leaseOf(idOf(key)))
    const since = copies.generation
    const startMs = time.now()
    const values = await source.loadRunner.run(targets, loader)
    return targets.map(({ key, name }, i) => {
      const { payload, tags, ttlMs } = source.prepareLoaded(key, values[i] as Value)
      if (typeof payload !== 'string') return payload
      const lease = leases[i]
      if (lease === undefined || epoch === undefined || ttlMs === 0 || this.#writes.has(name)) return payload
      copies.remove(this.#copies.get(name)?.item)
      const item = copies.add([name, ...tags.map(tagName)], since, estimateItemBytes(name, payload), () =>
        this.#copies.delete(name),
      )
      if (item === undefined) source.stats.discardedLoads++
      else this.#copies.set(name, { item, lease, epoch, loadedMs: startMs, expiresAtMs: startMs + ttlMs, payload })
      return payload
    })
  }
}

function idOf(key: CacheKey): string {
  if (typeof key !== 'object') return String(key)
  throw new InvalidArgumentError('key', key, 'must be a string or a number with owners: it is the id for owners.run')
}
