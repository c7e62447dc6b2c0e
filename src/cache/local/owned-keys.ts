// Caching for a namespace with the `owners` option, where each key has a single writer. Keys are divided into
// partitions, and the process that holds a partition's lease (an expiring lock) owns its keys. The owner serves reads
// from copies in its memory, while other processes read the database.
//
// A copy is valid only under the lease that the process held before it loaded the value. If the process loses the
// partition and acquires it again, the copy stays invalid, because another owner may have written the row in between.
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
 * A write that failed here may still commit until the database ends its transaction, so its entries stay uncached this
 * long. It matches the idle timeout that `fence.transaction` sets.
 */
const SUSPEND_AFTER_FAILED_WRITE_MS = 30_000

interface OwnedCopy {
  readonly item: BudgetItem
  readonly lease: PartitionLease
  /** The namespace's epoch before the load. `clear` changes it. */
  readonly epoch: string
  readonly loadStartedAtMs: number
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
  readonly #epochTracker: EpochTracker
  readonly #copiesByName = new Map<string, OwnedCopy>()
  /** The running loads that have not been invalidated, by entry name. */
  readonly #runningLoads = new Map<string, Promise<Payload>>()
  readonly #runningWriteCounts = new Map<string, number>()

  constructor(context: CacheContext, source: NamespaceSource<Key, Value>, owners: Partitions) {
    this.#context = context
    this.#source = source
    this.#owners = owners as PartitionsForCache
    this.#epochTracker = context.epochTrackerFor(source.namespace)
  }

  async read(targets: readonly Target<Key>[], loader: Loader<Key, Value>): Promise<ReadResult<Value>[]> {
    const { subscriber, time } = this.#context
    // Values of this namespace are never put into the cache's store. The store is needed only for the epoch, and to
    // deliver the invalidations of other processes.
    const status =
      this.#epochTracker.statusIfTrusted(time.now()) ?? (await this.#epochTracker.fetchStatus().catch(() => undefined))
    if (status !== undefined) subscriber.ensureSubscribed()

    const payloads = new Map<string, Payload | undefined>(
      targets.map((target) => [target.name, this.#readValidCopy(target, status?.epoch)]),
    )
    const misses = targets.filter(({ name }) => payloads.get(name) === undefined)

    this.#source.stats.memoryHits += targets.length - misses.length
    this.#source.stats.misses += misses.length
    const { verifier } = this.#source
    if (verifier !== undefined)
      for (const { key, name } of targets) if (payloads.get(name) !== undefined) verifier.onHit(key)

    for (const round of splitIntoConcurrentRounds(loader, misses)) {
      const loaded = await this.#joinOrStartLoads(round, loader, status?.epoch)
      for (const [i, { name }] of round.entries()) payloads.set(name, loaded[i])
    }
    return targets.map(({ name }) => ({ value: this.#source.decode(payloads.get(name) as Payload) }))
  }

  async peek(targets: readonly Target<Key>[]): Promise<(PeekedEntry | undefined)[]> {
    const { time } = this.#context
    const { epoch } = this.#epochTracker.statusIfTrusted(time.now()) ?? (await this.#epochTracker.fetchStatus())
    return targets.map((target) => {
      const copy = this.#readValidCopy(target, epoch) === undefined ? undefined : this.#copiesByName.get(target.name)
      return copy && { version: copy, payload: copy.payload, ageMs: time.now() - copy.loadStartedAtMs }
    })
  }

  /**
   * Delays any handover of the keys' partitions until the caller calls `end`. Otherwise a new owner could cache the old
   * row just before the write commits. Rejects with NotOwnerError unless this process owns every key.
   */
  async beginWrite(keys: readonly Key[]): Promise<OwnedWrite> {
    const { promise: writeEnded, resolve: end } = deferred()
    const signals = new Set<AbortSignal>()
    try {
      for (const id of keys.map(toOwnershipId)) {
        const pinLease = () => this.#owners.leaseForWrite(id, writeEnded)
        let pinnedLease = pinLease()
        // If this process lacks the lease, `owners.run` rejects with an error that names the owner.
        pinnedLease ??= await this.#owners.run(id, (lease) => pinLease() ?? lease)
        signals.add(pinnedLease.signal)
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
    const adjustWriteCounts = (delta: number): void => {
      for (const name of names) {
        const writeCount = (this.#runningWriteCounts.get(name) ?? 0) + delta
        if (writeCount === 0) this.#runningWriteCounts.delete(name)
        else this.#runningWriteCounts.set(name, writeCount)
        copies.invalidate(name)
      }
    }

    adjustWriteCounts(1)
    const resumeCaching = (): void => adjustWriteCounts(-1)
    transactions.atEnd((hasFailed) => {
      if (hasFailed) time.setBackgroundTimer(SUSPEND_AFTER_FAILED_WRITE_MS, resumeCaching)
      else resumeCaching()
    })
  }

  #readValidCopy({ key, name }: Target<Key>, epoch: string | undefined): string | undefined {
    const lease = this.#owners.leaseOf(toOwnershipId(key))
    const copy = this.#copiesByName.get(name)
    if (copy === undefined || copy.lease !== lease || copy.epoch !== epoch) return undefined
    if (this.#context.time.now() >= Math.min(copy.expiresAtMs, this.#context.subscriber.trustedUntilMs))
      return undefined

    copy.item.wasRead = true
    return copy.payload
  }

  async #joinOrStartLoads(
    misses: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    epoch?: string,
  ): Promise<Payload[]> {
    if (this.#context.loadLimit.isInsideLoad) return this.#loadAndKeepCopies(misses, loader, undefined)

    // A load that is already running usually leaves a valid copy. If it does not, the row may have changed since that
    // load began, so all reads that have waited share a second load.
    await Promise.allSettled(misses.map(({ name }) => this.#runningLoads.get(name)))
    const payloads = new Map(
      misses.map((miss) => [miss.name, this.#readValidCopy(miss, epoch) ?? this.#runningLoads.get(miss.name)]),
    )

    const distinctMisses = [...new Map(misses.map((miss) => [miss.name, miss])).values()]
    const missesToLoad = distinctMisses.filter(({ name }) => payloads.get(name) === undefined)
    for (const batch of splitPerLoaderCall(loader, missesToLoad)) {
      const loading = this.#loadAndKeepCopies(batch, loader, epoch)
      for (const [i, { name }] of batch.entries()) {
        const payload = loading.then((batchPayloads) => batchPayloads[i] as Payload)
        payloads.set(name, this.#registerRunningLoad(name, payload))
      }
    }

    return Promise.all(misses.map(({ name }) => payloads.get(name) as Payload | Promise<Payload>))
  }

  /**
   * Lets other reads share the load. It is added to the index of copies with a size of 0, so that an invalidation of
   * the entry removes it from `#runningLoads`, and later reads do not wait for a stale value.
   */
  #registerRunningLoad(name: string, payload: Promise<Payload>): Promise<Payload> {
    const { copies } = this.#context
    const item = copies.add([name], copies.generation, 0, () => this.#runningLoads.delete(name))
    const sharedLoad = payload.finally(() => copies.remove(item))
    this.#runningLoads.set(name, sharedLoad)
    return sharedLoad
  }

  /** Keeps copies only of the keys that this process owns, and none without an `epoch`. */
  async #loadAndKeepCopies(
    targets: readonly Target<Key>[],
    loader: Loader<Key, Value>,
    epoch?: string,
  ): Promise<Payload[]> {
    const { copies, time } = this.#context
    const source = this.#source
    const leasesBeforeLoad = targets.map(({ key }) => this.#owners.leaseOf(toOwnershipId(key)))
    const generationBeforeLoad = copies.generation
    const startedAtMs = time.now()

    const values = await source.loadRunner.run(targets, loader)
    return targets.map(({ key, name }, i) => {
      const { payload, tags, ttlMs } = source.prepareLoaded(key, values[i] as Value)
      if (typeof payload !== 'string') return payload
      const lease = leasesBeforeLoad[i]
      const mayKeepCopy =
        lease !== undefined && epoch !== undefined && ttlMs !== 0 && !this.#runningWriteCounts.has(name)
      if (!mayKeepCopy) return payload

      copies.remove(this.#copiesByName.get(name)?.item)
      const item = copies.add(
        [name, ...tags.map(tagName)],
        generationBeforeLoad,
        estimateItemBytes(name, payload),
        () => this.#copiesByName.delete(name),
      )
      if (item === undefined) source.stats.discardedLoads++
      else
        this.#copiesByName.set(name, {
          item,
          lease,
          epoch,
          loadStartedAtMs: startedAtMs,
          expiresAtMs: startedAtMs + ttlMs,
          payload,
        })
      return payload
    })
  }
}

function toOwnershipId(key: CacheKey): string {
  if (typeof key !== 'object') return String(key)
  throw new InvalidArgumentError('key', key, 'must be a string or a number with owners: it is the id for owners.run')
}
