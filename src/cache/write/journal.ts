// The operations that write-behind needs from a journal: a durable list of the values that are not saved yet.

/** The journal of a `writeBehind` namespace. `postgresJournal` makes one. Its other operations are not public. */
export interface Journal<Key, Value> {
  readonly kind: 'journal'
  readonly save: (tx: never, entries: readonly (readonly [Key, Value])[]) => unknown
}

export interface JournalBackend<Key, Value> extends Journal<Key, Value> {
  readonly everyMs: number
  readonly maxEntries: number
  append(namespace: string, entries: readonly JournalEntry[]): Promise<void>
  /** Returns the newest journal entry for each name. Names without an entry are left out. */
  newest(names: readonly string[]): Promise<JournalEntry[]>
  /**
   * Deletes the oldest entries and calls `use` with them, in one transaction. Only one process at a time can take the
   * entries of a namespace. Returns whether more entries may be waiting.
   */
  take(request: Take, use: (tx: never, entries: readonly JournalEntry[]) => Promise<void>): Promise<boolean>
}

/** Neither field contains a line break. */
export interface JournalEntry {
  /** The name of the cache entry, which includes the namespace. */
  readonly name: string
  readonly text: string
}

export interface Take {
  readonly namespace: string
  readonly limit: number
  /** The names whose entries stay in the journal. */
  readonly except: readonly string[]
  /** Whether to wait, for up to five seconds, if another process is saving. */
  readonly wait: boolean
}
