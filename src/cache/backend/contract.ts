// The operations that the cache needs from a store. Each operation is atomic for one entry. For each entry the store
// keeps its text, a ticket (the right to store a loaded value), and a marker for each running strong write. Revoking a
// ticket or setting a marker also deletes the text, so a plain read only has to check the text.
import { StoreError } from '../../core/errors.js'

/** The epoch of the whole cache. */
export const CACHE_EPOCH = '{meta}:epoch'

/** Returns the prefix of an entry's text. `shape` identifies the `shapeVersion` and the codec of the namespace. */
export const formatOf = (shape: string): string => (shape === '' ? '1 ' : `2 ${shape} `)

/** Where a cache keeps its entries. `redisCacheStore` makes one. Its operations are not public. */
export interface CacheStore {
  readonly kind: 'cache-store'
}

export interface Backend extends CacheStore {
  readonly link: Link
  /** The prefix of the keys in a shared store. */
  readonly prefix?: string
  /** Returns the texts of entries and checkpoints, and the versions of tags, in the order of `names`. */
  read(names: readonly string[]): Promise<(string | undefined)[]>
  /**
   * Reads these epochs. A missing epoch is created with a value that was never used before.
   *
   * If the store may have lost invalidations, it first replaces the epoch of the whole cache. There are two signs of
   * such a loss. Either the store's `history` has changed (a restart or a failover) since the epoch began or since the
   * caller's earlier status, `seen`. Or `seen` has a higher message number than the store.
   */
  status(epochNames: readonly string[], seen?: Position): Promise<StoreStatus>
  /** Requests a ticket for each entry: the right to load its value and store it. */
  claim(claims: readonly Claim[], token: string, timeoutMs: number): Promise<ClaimAnswer[]>
  /** Stores each entry whose ticket is still valid, and ends the ticket. Returns which entries were stored. */
  fill(fills: readonly Fill[]): Promise<boolean[]>
  /** Ends the tickets that were requested with this `token`, so that other processes can load at once. */
  abandon(names: readonly string[], token: string): Promise<void>
  /**
   * Reads tag versions, and keeps the tags for at least `keepMs`.
   *
   * `since` is the value that the global tag counter had before the caller's load. A missing tag gets `since` as its
   * version if the store can prove that the tag was not invalidated after that. The proof needs a record of every later
   * tag invalidation. Otherwise the tag gets the current value of the counter.
   */
  tagVersions(names: readonly string[], keepMs: number, since?: number): Promise<TagVersions>
  /** Sets the marker of a strong write. Returns false if the write needs the lock and another write holds it. */
  beginWrite(write: Write): Promise<boolean>
  /** Applies invalidations, and afterwards publishes their names in numbered messages. */
  invalidate(invalidations: readonly Invalidation[]): Promise<void>
  /**
   * Applies invalidations and moves a checkpoint (a follower's position in a change log) in one atomic step. In a Redis
   * Cluster these are two steps, and the checkpoint moves last.
   */
  advance(invalidations: readonly Invalidation[], move: CheckpointMove): Promise<void>
  /** Changes when a Redis Cluster node fails over, which can lose invalidations. Empty for other stores. */
  clusterEpoch(): Promise<string>
  /** Receives invalidation messages until the returned function is called. Messages can be lost. */
  subscribe(onMessage: MessageListener): () => void
  /** Succeeds if the store accepts invalidations. */
  probe(): Promise<void>
}

/** The state of the client's connection. */
export interface Link {
  /** Counts broken connections. After a break, another server or a restarted one may answer. */
  readonly breaks: number
  /** Why the client cannot connect, if it has reported a reason. */
  readonly error: unknown
}

/** The store has no memory for new entries. It still answers reads and applies invalidations. */
export class StoreFullError extends StoreError {}

/**
 * Compare-and-set on a follower's checkpoint: writes `to` if the text is `from`. A missing checkpoint counts as the
 * empty text.
 */
export interface CheckpointMove {
  readonly name: string
  readonly from: string
  readonly to: string
}

export type MessageListener = (sequence: number, names: readonly string[]) => void

export interface Position {
  /** Identifies the servers' data. A restart or a failover changes it. Empty if the servers hide their identity. */
  readonly history: string
  /** The number of the last invalidation message. */
  readonly sequence: number
}

export interface StoreStatus extends Position {
  readonly epochs: readonly string[]
  /** The time on the store's clock. */
  readonly nowMs: number
}

export interface Claim {
  readonly name: string
  /** The start of a stored text that the caller has read and cannot use. Empty if the caller found no text. */
  readonly unusable: string
}

export type ClaimAnswer =
  | { readonly is: 'granted'; readonly atMs: number }
  | { readonly is: 'cached'; readonly text: string }
  | { readonly is: 'loading'; readonly ticket: string }
  | { readonly is: 'writing' }

/**
 * A ticket includes its grant time. Otherwise a request that reaches the store twice could recreate a revoked ticket.
 */
export const ticketOf = (token: string, grantedAtMs: number): string => `${token} ${grantedAtMs}`

export interface Fill {
  readonly name: string
  readonly ticket: string
  readonly text: string
  /** On the store's clock. */
  readonly expiresAtMs: number
}

export interface TagVersions {
  /** The global tag counter. It grows with each invalidation of any tag. */
  readonly counter: number
  readonly versions: readonly number[]
}

/** The store remembers this many tag invalidations in a ring buffer, indexed by counter value modulo this size. */
export const RECENT_TAGS_MAX = 500

export const SAME_COUNTER_MAX = 1_000_000

/**
 * Whether two values were read from a counter that the store has not lost in between. If the store loses a counter, the
 * new counter starts at a distant value. So values that are close together belong to the same counter.
 */
export const isSameCounter = (one: number, other: number): boolean => Math.abs(one - other) < SAME_COUNTER_MAX

export interface Write {
  readonly name: string
  readonly token: string
  readonly timeoutMs: number
  readonly lock: boolean
}

/** After a writer is refused the lock, it is first in line for this long. Otherwise a busy process could starve it. */
export const NEXT_WRITER_MS = 100

export type Invalidation =
  /** Deletes an entry and revokes its ticket. */
  | { readonly kind: 'entry'; readonly name: string }
  /** Like `entry`, and releases a strong write's lock. Also removes the write's marker, unless `keepMarker`. */
  | { readonly kind: 'end-write'; readonly name: string; readonly token: string; readonly keepMarker: boolean }
  | Replacement
  /** Gives a tag a new version. */
  | { readonly kind: 'tag'; readonly name: string }
  /** Deletes an epoch. */
  | { readonly kind: 'epoch'; readonly name: string }

/**
 * Revokes the ticket of an entry and compares row versions. An entry with another `shape` or without a version is
 * deleted. Otherwise, if the stored version is higher than `version`, the entry stays. If the two are equal, the entry
 * is deleted.
 *
 * If the stored version is lower, the value is overwritten, and the entry keeps its epoch, tag versions and expiry. But
 * if the entry has other tags or more than `ttlMs` left, it is deleted instead.
 */
export interface Replacement {
  readonly kind: 'replace'
  readonly name: string
  readonly shape: string
  readonly version: string
  readonly tags: readonly string[]
  readonly ttlMs: number
  readonly payload: string
}
