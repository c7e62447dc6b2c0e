// The operations that write-behind needs from a journal: a durable list of the values that are not saved yet.

/** The journal of a `writeBehind` namespace, made by `postgresJournal`. Only these two members are public. */
export interface Journal<Key, Value> {
  readonly kind: 'journal'
  readonly save: (tx: never, entries: readonly (readonly [Key, Value])[]) => unknown
}

export interface JournalBackend<Key, Value> extends Journal<Key, Value> {
  readonly delete: ((tx: never, keys: readonly Key[]) => unknown) | undefined
  readonly everyMs: number
  readonly maxEntries: number
  readonly saveTimeoutMs: number
  append(scope: JournalScope, entries: readonly JournalEntry[]): Promise<void>
  /** Returns the newest journal entry for each name. Names without an entry are left out. */
  newest(scope: JournalScope, names: readonly string[]): Promise<JournalEntry[]>
  backlog(scope: JournalScope): Promise<Backlog>
  /**
   * Deletes the oldest entries and calls `use` with them, in one transaction. Only one process at a time can take the
   * entries of a scope. Returns whether more entries may be waiting.
   */
  take(request: Take, use: (tx: never, entries: readonly JournalEntry[]) => Promise<void>): Promise<boolean>
  /** Waits for a running `take`. Then deletes all entries with these names and calls `use`, in one transaction. */
  drop(request: Drop, use: (tx: never) => Promise<unknown>): Promise<void>
  /** Whether a transaction of the journal failed because another transaction held a lock that it needed. */
  isLockConflict(error: unknown): boolean
}

/** The entries of one namespace of one cache. */
export interface JournalScope {
  readonly namespace: string
  /** The key prefix of the cache's store, which tells caches apart. Empty for a cache in memory. */
  readonly prefix: string
}

/** Neither field contains a line break. */
export interface JournalEntry {
  /** The name of the cache entry, which includes the namespace. */
  readonly name: string
  /** A JSON array that starts with the encoded key and the encoded value. A journal may append further elements. */
  readonly text: string
}

export interface Backlog {
  /** The age of the scope's oldest entry. Undefined if the scope has no entry, and 0 if the age is unknown. */
  readonly ageMs: number | undefined
  /**
   * Several caches can share a journal and use the same namespace name. This field is set if the oldest entry of all
   * those namespaces belongs to another cache.
   */
  readonly foreign: { readonly owner: string; readonly ageMs: number } | undefined
}

interface Request extends JournalScope {
  /** When this signal aborts, the transaction is rolled back and its `tx` becomes unusable. */
  readonly signal: AbortSignal
}

export interface Take extends Request {
  readonly limit: number
  /** The names whose entries stay in the journal. */
  readonly except: readonly string[]
  /** Whether to wait if another process is saving. */
  readonly wait: boolean
}

export interface Drop extends Request {
  readonly names: readonly string[]
}
