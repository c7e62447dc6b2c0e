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

export interface ObservedRun {
  readonly key: string
  readonly token: number
  readonly attempt: number
}

/** A call that waits for a lease. The wait ends with `granted`, `gaveUp` or `dropped`. */
export interface ObservedWait {
  heldBy(holder: string): void
  granted(lease: ObservedLease): void
  /** `code` is the code of the error that the caller receives. */
  gaveUp(code: string): void
  /**
   * Ends the wait and leaves it out of the metrics. This happens when a caller tried only once and found the key held
   * (`isRefused`), or when a caller received the result of another caller's work and so needs no lease.
   */
  dropped(isRefused?: boolean): void
}

/**
 * A process can load two versions of Holdfast, and the first `holdfast/otel` observes both. The optional members are
 * missing from the observer of 0.3.
 */
export interface TelemetryObserver {
  /** Called in the caller's async context. */
  waitBegan(key: string, kind: LeaseKind): ObservedWait
  /** `remainingShare`: how much of the ttl was left when the renewal succeeded or failed. */
  renewal(lease: ObservedLease, remainingShare: number, hasFailed: boolean): void
  /** Calls `work` inside the span of the lease that has this grant. */
  runWork?<T>(grant: object | undefined, work: () => T): T
  /** Calls the work of an idempotency key inside a span of its own. */
  runOnce?<T>(run: ObservedRun, work: () => T): T
  untraced?<T>(fn: () => T): T
  workFailed(grants: readonly object[], error: unknown): void
  holdEnded(lease: ObservedLease, heldMs: number, lostReason: string | undefined): void
  writeRefused(resource: string): void
  /** An entry of a set has skipped a time while it waited for a permit. Its event says only `too-late`. */
  skippedForPermit?(key: string): void
  /** Receives the events that have a warning. */
  trouble(event: { readonly type: string }): void
  /** Receives all other events. */
  event?(event: { readonly type: string }): void
}

/** A current measurement of a client or a cache. `name` is a key, the name of a task, or a namespace. */
export type MetricReading =
  | { readonly is: 'held'; readonly name: string; readonly kind: LeaseKind; readonly ageMs?: number }
  | { readonly is: 'task'; readonly name: string; readonly kind: LeaseKind }
  | HealthReading
  | {
      readonly is: 'stats'
      readonly name: string
      readonly stats: Readonly<Record<CacheCounter, number>>
      /** How many of `stats.loads` have not ended yet. */
      readonly runningLoads?: number
    }
  | { readonly is: 'follow-lag' | 'unsaved-age'; readonly name: string; readonly ms: number }

/** What the store says about a task of this process. `problems` has names such as `No leader`. */
export interface HealthReading {
  readonly is: 'health'
  readonly name: string
  readonly kind: LeaseKind
  readonly problems: readonly string[]
  readonly partitions?: number
  readonly lastSuccessMs?: number | undefined
  readonly failuresInARow?: number
  readonly isPaused?: boolean
}

/** `name` is the name of a client's store, such as `redis`, or `cache` for the store of a cache. */
export interface StoreReading {
  readonly name: string
  readonly isUp: boolean
}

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
export interface MetricSource {
  readings(): Iterable<MetricReading>
  storeReading?(): StoreReading | undefined
}

interface Telemetry {
  observer: TelemetryObserver | undefined
  readonly readables: Set<WeakRef<MetricSource>>
  /** The names of this process's sets of schedules. Metrics count the entries of a set under its name. */
  sets?: string[]
}

const shared = globalThis as { [name: symbol]: Telemetry | undefined }
const SLOT = Symbol.for('holdfast.telemetry.1')
shared[SLOT] ??= { observer: undefined, readables: new Set() }

/** A process has one such object, even if it has loaded the library both as ES modules and as CommonJS. */
export const telemetry: Telemetry = shared[SLOT]

/** Calls `fn` outside the caller's trace, so that the store commands of background work belong to no request. */
export const runUntraced = <T>(fn: () => T): T =>
  telemetry.observer?.untraced === undefined ? fn() : telemetry.observer.untraced(fn)

/** Calls the application's function for a lease, inside the span of that lease. */
export const inLeaseSpan = <Held, T>(grant: object | undefined, work: (lease: Held) => T, lease: Held): T =>
  telemetry.observer?.runWork === undefined ? work(lease) : telemetry.observer.runWork(grant, () => work(lease))

/** Calls the application's function for an idempotency key, inside a span. */
export const inOnceSpan = <Run extends ObservedRun, T>(work: (run: Run) => T, run: Run): T =>
  telemetry.observer?.runOnce === undefined ? work(run) : telemetry.observer.runOnce(run, () => work(run))

let collected: FinalizationRegistry<WeakRef<MetricSource>> | undefined

/**
 * Registers `readable` even if there is no observer yet, because `holdfast/otel` may be imported later. The reference
 * is weak, so `readable` can still be garbage-collected.
 */
export function registerMetricSource(readable: MetricSource): void {
  if (typeof FinalizationRegistry !== 'function') return // as on some edge platforms
  const reference = new WeakRef(readable)
  collected ??= new FinalizationRegistry((gone) => telemetry.readables.delete(gone))
  collected.register(readable, reference)
  telemetry.readables.add(reference)
}
