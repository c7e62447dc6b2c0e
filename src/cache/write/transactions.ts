// Defers invalidations until the enclosing database transaction has ended. An invalidation before the commit would be
// useless, because another request could still read the old row and cache it again.
//
// Each call of `transaction`, `update` or `set` opens a scope, which gathers the invalidations made during that call.
// Scopes can be nested. An inner scope may be a separate transaction, which commits by itself. It may also be a
// savepoint, which commits with the enclosing scope. The cache cannot tell the two apart. So it sends the invalidations
// of an inner scope twice: when the inner scope ends, and when the enclosing scope ends.
import { AsyncSlot } from '../async-slot.js'
import type { Change, Invalidator } from './invalidator.js'
import type { Hold, WriteLocks } from './write-locks.js'

/** The state that an outermost scope shares with all scopes inside it. */
interface ScopeTree {
  openScopes: number
  /** Whether any scope has thrown. If the cause was a broken connection, the database may still commit later. */
  hasFailed: boolean
  /** The names of the entries, tags and epochs that any of the scopes has invalidated. */
  readonly invalidated: Set<string>
  /** The locks and markers that `hold` has set, by entry name. They are kept until the last scope has ended. */
  readonly locks: Map<string, Promise<Hold[]>>
  readonly markers: Map<string, Promise<Hold[]>>
  readonly atEnd: ((hasFailed: boolean) => void)[]
}

interface Scope {
  readonly parent: Scope | undefined
  readonly tree: ScopeTree
  readonly changes: Map<string, Change>
  isOpen: boolean
}

type Collection = Pick<Scope, 'changes' | 'isOpen'>

interface TransactionsContext {
  readonly invalidator: Invalidator
  readonly writeLocks: WriteLocks
}

export class Transactions {
  readonly #context: TransactionsContext
  readonly #current = new AsyncSlot<Scope>()
  readonly #collection = new AsyncSlot<Collection>()
  #openScopes = 0

  constructor(context: TransactionsContext) {
    this.#context = context
  }

  get isInside(): boolean {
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
  async collect(work: () => Promise<void>): Promise<Change[]> {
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

  async run<Result>(work: () => PromiseLike<Result>): Promise<Result> {
    const parent = this.#scope()
    const tree: ScopeTree = parent?.tree ?? {
      openScopes: 0,
      hasFailed: false,
      invalidated: new Set(),
      locks: new Map(),
      markers: new Map(),
      atEnd: [],
    }
    const scope: Scope = { parent, tree, changes: new Map(), isOpen: true }
    tree.openScopes++
    this.#openScopes++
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
  async submit(changes: readonly Change[]): Promise<void> {
    const scope = this.#scope()
    for (const { invalidation } of changes) scope?.tree.invalidated.add(invalidation.name)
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
  async hold(names: readonly string[], timeoutMs: number, lock: boolean): Promise<Hold[]> {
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
    return this.#openScopes === 0 ? undefined : nearestOpen(this.#current.get())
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

    const holds: Hold[] = []
    if (--tree.openScopes === 0) {
      for (const callback of tree.atEnd) callback(tree.hasFailed)
      for (const acquiring of new Set([...tree.locks.values(), ...tree.markers.values()])) {
        for (const hold of await acquiring.catch(() => [])) holds.push(hold)
      }
    }
    await writeLocks.release(holds, changes, tree.hasFailed)
    if (outer === undefined) await invalidator.reload(changes)
  }
}

/** Code that was not awaited can outlive its scope. It then belongs to the nearest enclosing scope that is open. */
function nearestOpen(scope: Scope | undefined): Scope | undefined {
  return scope === undefined || scope.isOpen ? scope : nearestOpen(scope.parent)
}

/** A change replaces the earlier change of the same name, unless the earlier change asks for a reload. */
function addTo(scope: Collection, changes: readonly Change[]): void {
  for (const change of changes) {
    const { name } = change.invalidation
    if (scope.changes.get(name)?.reload === undefined) scope.changes.set(name, change)
  }
}
