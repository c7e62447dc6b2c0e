// The public types of `cache.follow`, and the internal contract that a database's change log implements.

/** The changes of a database, from `postgresChanges` or `mysqlChanges`. Its operations are not public. */
export interface ChangeSource {
  readonly kind: 'change-source'
}

/** A row, keyed by column name. Integers that a number cannot hold exactly are strings. */
// biome-ignore lint/suspicious/noExplicitAny: rows of any table
export type ChangedRow = Readonly<Record<string, any>>

/** Handlers by table name. A handler is called for each changed row: after an update, for the old and the new row. */
export interface ChangeHandlers {
  // TypeScript lets a method narrow its parameter, so a handler can declare the columns of its table.
  readonly [table: string]: { handle(row: ChangedRow): unknown }['handle']
}

/** The options of `cache.follow`. */
export interface FollowOptions {
  /**
   * The tables whose handlers need only the new row of an update, because they read only columns that never change. An
   * update message without the old row then does not clear the cache. Default: none.
   */
  readonly newRowOnly?: readonly string[]
}

/** `{ table, row }`, a Canal or Debezium message, or an array of these: as an object, a JSON string or bytes. */
export type ChangeMessage = object | string | null

/** A running `cache.follow`. `cache.close()` closes it too. */
export interface Follower {
  /**
   * How far the cache is behind the database. For an iterable, this is how long the current message has been waiting.
   * If the iterable has thrown, it is the time since the error.
   */
  readonly lagMs: number
  /** Resolves when the follower is closed or its iterable has ended. Rejects if the iterable throws. */
  readonly done: Promise<void>
  /** Finishes the current batch and lets another process take over. Triggers and replication slots are kept. */
  close(): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/** One changed row, in the form that all change logs and message formats are converted to. */
export interface RowChange {
  /** The table's name, in the form under which a handler is looked up. */
  readonly table: string
  /** Null if any row may have changed, as after TRUNCATE. */
  readonly row: ChangedRow | null
  /** Why the changed rows are unknown. Set only if the cause is a problem that should be reported. */
  readonly lost?: unknown
  /** If the message lacks the old row, this says how to get it. `row` is then the new row, or null for a delete. */
  readonly withoutOldRow?: string
  /** Set for an old row from Debezium on Postgres. In a delete, only the primary key may have real values. */
  readonly oldRowOf?: 'update' | 'delete'
  /** The columns of the table that were not copied into `row`. */
  readonly omitted?: readonly string[]
}

export interface ChangeSourceBackend extends ChangeSource {
  open(tables: readonly string[]): Promise<ChangeLog>
}

/** An ordered log of committed row changes. A position is an opaque cursor into it. */
export interface ChangeLog {
  /** All processes that read this log have the same id. */
  readonly id: string
  /** Returns the current end of the log. All future changes come after this position. */
  end(): Promise<string>
  /** The next committed changes. Undefined if the log does not contain the position. */
  read(position: string): Promise<ChangeBatch | undefined>
  /** If the log does not reach back by `byMs`, returns its oldest position. */
  rewind(position: string, byMs: number): Promise<string>
  /** Deletes old batches, and repairs the tables and triggers of the log. */
  maintain(): Promise<void>
  inspect(): Promise<TableInspection>
  /** A heartbeat from a busy reader. Without it, the log may free the resources of a reader that is slow. */
  keepOpen?(): void
  /** Frees the resources needed for reading, so that another process can read. A later `read` acquires them again. */
  release(): Promise<void>
}

/**
 * The state of the followed tables, read from the database's catalog. The follower compares successive inspections to
 * find out whether changes may be missing from the log. The strings contain no spaces.
 */
export interface TableInspection {
  /** This text changes when columns or triggers are altered, or when a write could not be recorded. */
  readonly structure: string
  /** This text changes when a partition of a table is added, emptied or removed, which is routine. */
  readonly partitions: string
  /** True while the database is not recording changes, for example because a trigger is missing. */
  readonly isBlind: boolean
}

export interface ChangeBatch {
  readonly changes: readonly RowChange[]
  /** The position after these changes. At the end of the log, it equals the requested position. */
  readonly position: string
  /** The reader's lag. Every change that is more than `ageMs` old is in this batch or in an earlier batch. */
  readonly ageMs: number
}
