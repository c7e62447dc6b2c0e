// Applies invalidations: first in the store, then in this process. Sending never rejects, because the database write
// has already happened. If the store is down, the connection delivers the invalidations later.

import type { Timer } from '../../core/clock.js'
import type { Events } from '../../core/events.js'
import { chunks, groupBy } from '../../core/lists.js'
import { sleep } from '../../core/sleep.js'
import { BATCH_MAX, type Connection } from '../backend/connection.js'
import type { CheckpointMove, Invalidation } from '../backend/contract.js'
import type { Copies } from '../local/copies.js'
import { CLEAR_MS, type Time } from '../time.js'
import { report } from '../trouble.js'
import type { CacheEvent, CacheKey } from '../types.js'

/**
 * If the connection breaks during a commit, the write fails for the caller, but the database may still apply the commit
 * later. So the invalidations of a failed write are sent again after this delay.
 */
const REPEAT_MS = 10_000
/** How many loads the reloads of followers run at once. The rest of a pool stays free for callers and followers. */
const BACKGROUND_RELOADS_MAX = 5

/** An invalidation, with the namespace and key that the user named. */
export interface Change {
  readonly invalidation: Invalidation
  /** Empty for a tag. */
  readonly namespace: string
  /** The key or the tag. */
  readonly key?: CacheKey
  /**
   * Reloads keys, and never rejects. All changes of a namespace carry the same function object, so `Invalidator.reload`
   * groups the changes by this field.
   */
  readonly reload?: ((keys: readonly CacheKey[], loadsMax?: number) => Promise<void>) | undefined
  wasCached?: boolean
}

interface InvalidatorContext {
  readonly time: Time
  readonly events: Events<CacheEvent>
  readonly isShared: boolean
  readonly connection: Connection
  readonly copies: Copies
  readonly flights: Map<string, unknown>
  forgetEpochs(): void
}

export class Invalidator {
  readonly #context: InvalidatorContext
  readonly #sending = new Set<Promise<unknown>>()
  readonly #repeats = new Map<Timer, readonly Change[]>()
  readonly #toReload = new Map<string, Change>()
  #isReloading = false

  constructor(context: InvalidatorContext) {
    this.#context = context
  }

  async send(changes: readonly Change[]): Promise<void> {
    if (changes.length === 0) return
    const sending = this.#deliver(changes)
    this.#sending.add(sending)
    const isDelivered = await sending
    this.#sending.delete(sending)
    const clears = changes.some(({ invalidation }) => invalidation.kind === 'epoch')
    if (clears && isDelivered && this.#context.isShared) await sleep(this.#context.time.clock, CLEAR_MS)
  }

  /**
   * Sends the invalidations of a follower (a reader of database changes), together with its new position. Rejects if
   * the store fails, so that the follower tries again.
   */
  async advance(changes: readonly Change[], move: CheckpointMove): Promise<void> {
    const invalidations = changes.map(({ invalidation }) => invalidation)
    await this.markCached(changes)
    await this.#context.connection.call((store) => store.advance(invalidations, move))
    this.#applyLocally(invalidations)
  }

  /**
   * An invalidation can ask to reload its key, but the reload happens only if the key was in the cache. This method
   * looks up such keys in the store and sets `wasCached`. Call it before the entries are deleted.
   */
  async markCached(changes: readonly Change[]): Promise<void> {
    const unknown = changes.filter(({ reload, wasCached }) => reload !== undefined && !wasCached)
    for (const part of chunks(unknown, BATCH_MAX)) {
      const names = part.map(({ invalidation }) => invalidation.name)
      const texts = await this.#context.connection.read(names).catch(() => undefined)
      for (const change of part) change.wasCached = texts?.get(change.invalidation.name) !== undefined
    }
  }

  async reload(changes: readonly Change[], loadsMax?: number): Promise<void> {
    const cached = changes.filter(({ wasCached }) => wasCached)
    for (const [reload, group] of groupBy(cached, (change) => change.reload)) await reload?.(keysOf(group), loadsMax)
  }

  /** Reloads while the follower goes on. A key that changes again before its turn is reloaded once. */
  reloadInBackground(changes: readonly Change[]): void {
    for (const change of changes) if (change.wasCached) this.#toReload.set(change.invalidation.name, change)
    if (this.#isReloading || this.#toReload.size === 0) return
    this.#isReloading = true
    const next = [...this.#toReload.values()]
    this.#toReload.clear()
    void this.reload(next, BACKGROUND_RELOADS_MAX).then(() => {
      this.#isReloading = false
      this.reloadInBackground([])
    })
  }

  repeatLater(changes: readonly Change[]): void {
    if (changes.length === 0) return
    const timer = this.#context.time.inBackground(REPEAT_MS, () => this.#repeat(timer))
    this.#repeats.set(timer, changes)
  }

  /** Whether `repeatLater` has scheduled an invalidation of one of these names. */
  willRepeat(names: readonly string[]): boolean {
    for (const changes of this.#repeats.values())
      if (changes.some(({ invalidation }) => names.includes(invalidation.name))) return true
    return false
  }

  /** Sends the scheduled repeats at once, and waits for all invalidations in flight. */
  async flush(): Promise<void> {
    for (const timer of this.#repeats.keys()) this.#repeat(timer)
    await Promise.all(this.#sending)
  }

  #repeat(timer: Timer): void {
    timer.cancel()
    void this.send(this.#repeats.get(timer) ?? [])
    this.#repeats.delete(timer)
  }

  async #deliver(changes: readonly Change[]): Promise<boolean> {
    const { connection, events } = this.#context
    const invalidations = changes.map(({ invalidation }) => invalidation)
    if (changes.some(({ reload }) => reload !== undefined)) await this.markCached(changes)
    try {
      await connection.invalidate(invalidations)
      return true
    } catch (cause) {
      const written = changes.filter(({ invalidation }) => invalidation.kind !== 'end-write')
      for (const [namespace, group] of groupBy(written, (change) => change.namespace)) {
        report(events, { type: 'invalidation-delayed', namespace, keys: keysOf(group), cause })
      }
      return false
    } finally {
      this.#applyLocally(invalidations)
    }
  }

  #applyLocally(invalidations: readonly Invalidation[]): void {
    const { copies, flights } = this.#context
    for (const { kind, name } of invalidations) {
      if (kind === 'epoch') this.#context.forgetEpochs()
      copies.drop(name)
      flights.delete(name) // later reads cannot use this flight's value, so they must not join it
    }
  }
}

const keysOf = (changes: readonly Change[]): CacheKey[] =>
  changes.map(({ key }) => key).filter((key) => key !== undefined)
