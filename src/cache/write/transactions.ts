// Defers invalidations until the enclosing database transaction has ended. An invalidation before the commit would be
// useless, because another request could still read the old row and cache it again.
//
// Each call of `transaction`, `update` or `set` opens a scope, which gathers the invalidations made during that call.
// Scopes can be nested. An inner scope may be a separate transaction, which commits by itself. It may also be a
// savepoint, which commits with the enclosing scope. The cache cannot tell the two apart. So it sends the invalidations
// of an inner scope twice: when the inner scope ends, and when the enclosing scope ends.
//
// With the option `ambientTransactions`, a transaction that the application has opened is a scope too. That scope opens
// at the transaction's first call of the cache, and ends when the application reports the end of the transaction.
import type { Timer } from '../../core/clock.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { EventDispatcher } from '../../core/events.js'
import { groupBy } from '../../core/lists.js'
import { getOrInsert } from '../../core/maps.js'
import { AsyncSlot, runOutsideAsyncContext } from '../async-slot.js'
import type { CacheTime } from '../time.js'
import type { AmbientTransactions, CacheEvent, CacheKey } from '../types.js'
import type { InvalidationRequest, Invalidator } from './invalidator.js'
import type { HeldMarker, WriteLocks } from './write-locks.js'

/**
 * The application may fail to report the end of a transaction. So an invalidation that has waited this long for that
 * report is sent, and is sent again at the end.
 */
const OVERDUE_MS = 30_000

/** A key that a transaction has loaded. `loaded` resolves to undefined if that load fails. */
export interface TransactionMiss {
  readonly key: CacheKey
  /** How many of the namespace's fills in a row had differed when this load began. */
  readonly differingFills: number
  readonly loaded: Promise<{ readonly payload: string; isCurrent(): boolean } | undefined>
}

/** Reads keys into the cache, and never rejects. */
export type DeferredFill = (byEntryName: ReadonlyMap<string, TransactionMiss>) => Promise<void>

/** The state that an outermost scope shares with all scopes inside it. */
interface ScopeTree {
  openScopes: number
  /** Whether any scope has thrown. If the cause was a broken connection, the database may still commit later. */
  hasFailed: boolean
  /** The names of the entries, tags and epochs that any of the scopes has invalidated. */
  readonly invalidated: Set<string>
  /** The locks and markers that `hold` has set, by entry name. They are kept until the last scope has ended. */
  readonly locks: Map<string, Promise<HeldMarker[]>>
  readonly markers: Map<string, Promise<HeldMarker[]>>
  readonly atEnd: ((hasFailed: boolean) => void)[]
  /** The keys to load after the last scope has ended, by entry name. */
  readonly fills: Map<DeferredFill, Map<string, TransactionMiss>>
}

interface Scope {
  readonly parent: Scope | undefined
  readonly tree: ScopeTree
  readonly changes: Map<string, InvalidationRequest>
  isOpen: boolean
  /** The scope of the application's transaction: this scope itself, or the nearest one that encloses it. */
  ambient: Scope | undefined
  overdue?: Timer | undefined
}

type Collection = Pick<Scope, 'changes' | 'isOpen'>

interface TransactionsContext {
  readonly invalidator: Invalidator
  readonly writeLocks: WriteLocks
  readonly time: CacheTime
  readonly events: EventDispatcher<CacheEvent>
  readonly ambientTransactions: AmbientTransactions | undefined
}

export class TransactionScopes {
  readonly #context: TransactionsContext
  readonly #current = new AsyncSlot<Scope>()
  readonly #collection = new AsyncSlot<Collection>()
  /** The open scopes of the application's transactions. */
  readonly #ambient = new WeakMap<object, Scope>()
  #openScopes = 0

  constructor(context: TransactionsContext) {
    this.#context = context
  }

  get isInTransaction(): boolean {
    return this.#scope() !== undefined
  }

  get isCollecting(): boolean {
    return this.#collection.get()?.isOpen === true
  }

  /** Whether the caller's transaction has invalidated one of these names. */
  hasInvalidated(names: readonly string[]): boolean {
    const invalidated = this.#scope()?.tree.invalidated
    return names.some((name) => invalidated?.has(name))
  }

  /**
   * Runs `work`, and returns its invalidations instead of sending them. Invalidations that `work` makes inside a scope
   * are not collected: that scope sends them as usual.
   */
  async collect(work: () => Promise<void>): Promise<InvalidationRequest[]> {
    const collection: Collection = { changes: new Map(), isOpen: true }
    try {
      await this.#collection.run(collection, work)
      return [...collection.changes.values()]
    } finally {
      collection.isOpen = false
    }
  }

  /** Calls `callback` when the outermost scope has ended, or at once if the caller is in no scope. */
  atEnd(callback: (hasFailed: boolean) => void): void {
    const tree = this.#scope()?.tree
    if (tree === undefined) callback(false)
    else tree.atEnd.push(callback)
  }

  /** Calls `fill` in the background when the outermost scope has ended and its invalidations have been sent. */
  fillAtEnd(fill: DeferredFill, name: string, missed: TransactionMiss): void {
    const tree = this.#scope()?.tree
    if (tree !== undefined) getOrInsert(tree.fills, fill, () => new Map()).set(name, missed)
  }

  /** Runs a load that has lost its caller's async context. The reads that its loader makes cache nothing. */
  runWithoutCaching<Result>(load: () => Promise<Result>): Promise<Result> {
    return this.run(() => load().finally(() => this.#scope()?.tree.fills.clear()))
  }

  async run<Result>(work: () => PromiseLike<Result>): Promise<Result> {
    const scope = this.#open(this.#scope())
    const { tree } = scope
    try {
      // `work` may return a query builder, which runs its query only when it is awaited. The inner `await` makes that
      // query run inside the scope.
      return await this.#current.run(scope, async () => await work())
    } catch (error) {
      tree.hasFailed = true
      throw error
    } finally {
      await this.#end(scope)
    }
  }

  /** Adds changes to the caller's scope. Outside of a scope, sends them at once. */
  async sendOrDefer(changes: readonly InvalidationRequest[]): Promise<void> {
    const scope = this.#scope()
    for (const { invalidation } of changes) scope?.tree.invalidated.add(invalidation.name)
    if (scope !== undefined && scope === scope.ambient) this.#watch(scope)
    if (scope !== undefined) return addTo(scope, changes)
    if (this.isCollecting) return addTo(this.#collection.get() as Collection, changes)
    await this.#context.invalidator.send(changes)
    await this.#context.invalidator.reload(changes)
  }

  /**
   * Sets a marker or a lock on each entry, and keeps it until the outermost scope has ended. A marker is a note in the
   * store that the key is being written, and makes reads of the key go to the database. A lock is a marker that only
   * one writer can have at a time. Outside of a scope, this method does nothing.
   */
  async markOrLockEntries(names: readonly string[], timeoutMs: number, lock: boolean): Promise<HeldMarker[]> {
    const tree = this.#scope()?.tree
    if (tree === undefined) return []
    const held = lock ? tree.locks : tree.markers
    const missing = [...new Set(names)].filter((name) => !held.has(name))
    const acquiring = this.#context.writeLocks.acquire(missing, timeoutMs, lock)
    for (const name of missing) held.set(name, acquiring)
    acquiring.catch(() => {
      for (const name of missing) held.delete(name)
    })
    return (await Promise.all(new Set(names.map((name) => held.get(name) ?? [])))).flat()
  }

  #scope(): Scope | undefined {
    const explicit = this.#openScopes === 0 ? undefined : nearestOpen(this.#current.get())
    const transaction = this.#context.ambientTransactions?.current()
    return transaction ? this.#scopeIn(transaction, explicit) : explicit
  }

  #scopeIn(transaction: object, explicit: Scope | undefined): Scope | undefined {
    if (Object(transaction) !== transaction || transaction instanceof Promise) {
      const expected = 'must be the open transaction object or undefined, not a promise'
      throw new InvalidArgumentError('the result of ambientTransactions.current', transaction, expected)
    }
    const ambient = this.#ambient.get(transaction) ?? this.#join(transaction, explicit)
    return ambient.isOpen && explicit?.ambient !== ambient ? ambient : explicit
  }

  #open(parent: Scope | undefined): Scope {
    const tree: ScopeTree = parent?.tree ?? {
      openScopes: 0,
      hasFailed: false,
      invalidated: new Set(),
      locks: new Map(),
      markers: new Map(),
      atEnd: [],
      fills: new Map(),
    }
    tree.openScopes++
    this.#openScopes++
    return { parent, tree, changes: new Map(), isOpen: true, ambient: parent?.ambient }
  }

  /** Opens the scope of one of the application's transactions. */
  #join(transaction: object, parent: Scope | undefined): Scope {
    const scope = this.#open(parent)
    scope.ambient = scope
    this.#ambient.set(transaction, scope)
    let ending: Promise<void> | undefined
    const end = (isCommitted: boolean): Promise<void> => {
      if (!scope.isOpen) return Promise.resolve(ending)
      // The object can be a pooled connection, which the next transaction uses again.
      this.#ambient.delete(transaction)
      scope.overdue?.cancel()
      scope.tree.hasFailed ||= isCommitted !== true
      ending = this.#end(scope)
      return ending
    }
    try {
      this.#context.ambientTransactions?.onEnd(transaction, end)
    } catch (error) {
      void end(true)
      throw error
    }
    return scope
  }

  #watch(scope: Scope): void {
    const { events, invalidator, time } = this.#context
    scope.overdue ??= time.setBackgroundTimer(OVERDUE_MS, () => {
      scope.overdue = undefined
      const changes = [...scope.changes.values()]
      const cause = new Error(`the application has not reported the end of a transaction after ${OVERDUE_MS} ms`)
      for (const [namespace, group] of groupBy(changes, (change) => change.namespace)) {
        const keys = group.map(({ key }) => key).filter((key) => key !== undefined)
        events.report(
          { type: 'invalidation-delayed', namespace, keys, cause },
          {
            code: 'HOLDFAST_INVALIDATION_DELAYED',
            key: 'ambientTransactions',
            summary: 'invalidations are waiting for a transaction',
            nextStep: 'If the transaction has finished, check that ambientTransactions.onEnd calls end on every path',
            cause,
          },
        )
      }
      void invalidator.send(changes)
    })
  }

  async #end(scope: Scope): Promise<void> {
    const { invalidator, writeLocks } = this.#context
    const { tree } = scope
    scope.isOpen = false
    this.#openScopes--
    const changes = [...scope.changes.values()]
    const outer = nearestOpen(scope.parent)
    if (outer !== undefined) addTo(outer, changes)
    else if (tree.hasFailed) invalidator.repeatLater(changes)
    if (outer !== undefined && outer === outer.ambient) this.#watch(outer)
    // The changes of this scope overtake those that `collect` is holding back, so they are sent again with those.
    const collection = this.#collection.get()
    if (outer === undefined && collection?.isOpen && collection.changes.size > 0) addTo(collection, changes)

    const holds: HeldMarker[] = []
    const isLast = --tree.openScopes === 0
    if (isLast) {
      for (const callback of tree.atEnd) callback(tree.hasFailed)
      for (const acquiring of new Set([...tree.locks.values(), ...tree.markers.values()])) {
        for (const hold of await acquiring.catch(() => [])) holds.push(hold)
      }
    }
    await writeLocks.release(holds, changes, tree.hasFailed)
    if (isLast) for (const [fill, missed] of tree.fills) void runOutsideAsyncContext(() => fill(missed))
    // A reload needs its caller's async context, which must not hold the application's finished transaction.
    if (outer === undefined && scope.ambient === undefined) await invalidator.reload(changes)
  }
}

/** Code that was not awaited can outlive its scope. It then belongs to the nearest enclosing scope that is open. */
function nearestOpen(scope: Scope | undefined): Scope | undefined {
  return scope === undefined || scope.isOpen ? scope : nearestOpen(scope.parent)
}

/** A change replaces the earlier change of the same name, unless the earlier change asks for a reload. */
function addTo(scope: Collection, changes: readonly InvalidationRequest[]): void {
  const followsOthers = scope.changes.size > 0
  for (const change of changes) {
    const { name } = change.invalidation
    const earlier = scope.changes.get(name)
    const kept = earlier?.reload === undefined ? change : earlier
    kept.followsOthers ||= followsOthers
    scope.changes.set(name, kept)
  }
}
