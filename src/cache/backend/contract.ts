// The operations that the cache needs from a store. Each of them is atomic for one entry. The store keeps three things
// for an entry: its text, a ticket while a process loads it, and a marker for each strong write that is running.
// Whatever revokes a ticket or sets a marker also deletes the text, so a plain read needs to look at the text only.

/** Where a cache keeps its entries. `redisCacheStore` makes one. Its operations are not public. */
export interface CacheStore {
  readonly kind: 'cache-store'
}

export interface Backend extends CacheStore {
  /** The texts of entries and checkpoints, and the versions of tags, in the order of their names. */
  read(names: readonly string[]): Promise<(string | undefined)[]>
  /** Reads these epochs. A missing epoch gets a value that it never had before. */
  status(epochNames: readonly string[]): Promise<StoreStatus>
  /** Asks for the right to load and store entries. */
  claim(claims: readonly Claim[], token: string, timeoutMs: number): Promise<ClaimAnswer[]>
  /** Stores each entry whose ticket is still valid, and ends the ticket. Returns which entries were stored. */
  fill(fills: readonly Fill[]): Promise<boolean[]>
  /** Ends the tickets of this token, so that other processes can load at once. */
  abandon(names: readonly string[], token: string): Promise<void>
  /** Reads tags and keeps them for at least `keepMs`. A missing tag gets the value of the counter as its version. */
  tagVersions(names: readonly string[], keepMs: number): Promise<TagVersions>
  /** Sets the marker of a strong write. Returns false if it asks for the lock and has to wait for another write. */
  beginWrite(write: Write): Promise<boolean>
  /** Applies invalidations, and afterwards publishes their names in numbered messages. */
  invalidate(invalidations: readonly Invalidation[]): Promise<void>
  /** Does the same, and moves a checkpoint in the same atomic step. A Cluster moves it afterwards. */
  advance(invalidations: readonly Invalidation[], move: CheckpointMove): Promise<void>
  /** A word that changes when a node of a Cluster fails over, and may have lost invalidations. Else empty. */
  clusterEpoch(): Promise<string>
  /** Receives these messages until the returned function is called. Messages can be lost. */
  subscribe(onMessage: MessageListener): () => void
  /** Succeeds if the store accepts writes. */
  probe(): Promise<void>
}

/** Replaces the text of a follower's checkpoint if it still is `from`. A missing checkpoint counts as empty. */
export interface CheckpointMove {
  readonly name: string
  readonly from: string
  readonly to: string
}

export type MessageListener = (sequence: number, names: readonly string[]) => void

export interface StoreStatus {
  readonly epochs: readonly string[]
  /** The number of the last message. */
  readonly sequence: number
  /** The time on the store's clock. */
  readonly nowMs: number
}

export interface Claim {
  readonly name: string
  /** The first characters of a stored text that the caller cannot use. Empty if it has seen none. */
  readonly unusable: string
}

export type ClaimAnswer =
  | { readonly is: 'granted'; readonly atMs: number }
  | { readonly is: 'cached'; readonly text: string }
  | { readonly is: 'loading'; readonly ticket: string }
  | { readonly is: 'writing' }

/** A ticket contains its time, so that a claim that the network delivers twice cannot restore a revoked ticket. */
export const ticketOf = (token: string, grantedAtMs: number): string => `${token} ${grantedAtMs}`

export interface Fill {
  readonly name: string
  readonly ticket: string
  readonly text: string
  /** On the store's clock. */
  readonly expiresAtMs: number
}

export interface TagVersions {
  /** Grows with each invalidation of any tag. */
  readonly counter: number
  readonly versions: readonly number[]
}

/** A counter that the store has lost starts again at a distant value. Two readings that are close belong together. */
export const isSameCounter = (one: number, other: number): boolean => Math.abs(one - other) < 1_000_000

export interface Write {
  readonly name: string
  readonly token: string
  readonly timeoutMs: number
  readonly lock: boolean
}

/** A refused writer is first in the queue for this long, so that a busy process cannot keep a lock to itself. */
export const NEXT_WRITER_MS = 100

export type Invalidation =
  /** Deletes an entry and revokes its ticket. */
  | { readonly kind: 'entry'; readonly name: string }
  /** Does the same, releases the lock of a strong write, and removes its marker unless that has to stay. */
  | { readonly kind: 'end-write'; readonly name: string; readonly token: string; readonly keepMarker: boolean }
  | Replacement
  /** Gives a tag a new version. */
  | { readonly kind: 'tag'; readonly name: string }
  /** Deletes an epoch. */
  | { readonly kind: 'epoch'; readonly name: string }

/**
 * Revokes the ticket of an entry and overwrites a lower row version. The entry keeps its epoch, tag versions and
 * expiry. A higher version stays. Any other entry is deleted, as is one with other tags or more than `ttlMs` left.
 */
export interface Replacement {
  readonly kind: 'replace'
  readonly name: string
  readonly version: string
  readonly tags: readonly string[]
  readonly ttlMs: number
  readonly payload: string
}
