// The hooks through which `holdfast/otel` observes all clients and caches of a process. Holdfast prints a failure as a
// warning only if the failure's event has no listener. If telemetry listened to events, it would switch those warnings
// off, so it uses these hooks instead. Without an observer, a hook costs only one property read.

/** What a key is used for. */
export type LeaseKind = 'lease' | 'leader' | 'schedule' | 'partition'

export interface ObservedLease {
  readonly key: string
  readonly kind: LeaseKind
  readonly token: number
  readonly grant: object
}

/** A call that waits for a lease. The wait ends with `granted`, `gaveUp` or `dropped`. */
export interface ObservedWait {
  heldBy(holder: string): void
  granted(lease: ObservedLease): void
  /** `code` is the code of the error that the caller receives. */
  gaveUp(code: string): void
  /**
   * Ends the wait and leaves it out of the metrics. This happens when a caller tried only once and found the key held,
   * or when a caller received the result of another caller's work and so needs no lease.
   */
  dropped(): void
}

export interface Observer {
  /** Called in the caller's async context. */
  waitBegan(key: string, kind: LeaseKind): ObservedWait
  /** `remainingShare`: how much of the ttl was left when the renewal succeeded or failed. */
  renewal(lease: ObservedLease, remainingShare: number, hasFailed: boolean): void
  workFailed(grants: readonly object[]): void
  holdEnded(lease: ObservedLease, heldMs: number, lostReason: string | undefined): void
  writeRefused(resource: string): void
  /** Receives the events that mean trouble. */
  trouble(event: { readonly type: string }): void
}

/** A current measurement of a client or a cache. `name` is a key, the name of a task, or a namespace. */
export type Reading =
  | { readonly is: 'held' | 'task'; readonly name: string; readonly kind: LeaseKind }
  | { readonly is: 'stats'; readonly name: string; readonly stats: Readonly<Record<CacheCounter, number>> }
  | { readonly is: 'follow-lag' | 'unsaved-age'; readonly name: string; readonly ms: number }

export type CacheCounter =
  | 'memoryHits'
  | 'hits'
  | 'staleHits'
  | 'misses'
  | 'loads'
  | 'loadMs'
  | 'failedLoads'
  | 'discardedLoads'

/** A client or a cache. `readings()` is called each time metrics are collected. */
export interface Readable {
  readings(): Iterable<Reading>
}

interface Telemetry {
  observer: Observer | undefined
  readonly readables: Set<WeakRef<Readable>>
}

const shared = globalThis as { [name: symbol]: Telemetry | undefined }
const SLOT = Symbol.for('holdfast.telemetry.1')
shared[SLOT] ??= { observer: undefined, readables: new Set() }

/** A process has one such object, even if it has loaded the library both as ES modules and as CommonJS. */
export const telemetry: Telemetry = shared[SLOT]

let collected: FinalizationRegistry<WeakRef<Readable>> | undefined

/**
 * Registers `readable` even if there is no observer yet, because `holdfast/otel` may be imported later. The reference
 * is weak, so `readable` can still be garbage-collected.
 */
export function addReadable(readable: Readable): void {
  if (typeof FinalizationRegistry !== 'function') return // as on some edge platforms
  const reference = new WeakRef(readable)
  collected ??= new FinalizationRegistry((gone) => telemetry.readables.delete(gone))
  collected.register(readable, reference)
  telemetry.readables.add(reference)
}
