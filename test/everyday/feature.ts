// The types that the everyday tests share. Each feature has two modules with the same name: one in
// application/features/ does the work, and one in features/ checks the results.
import type pg from 'pg'

export type EventName =
  | 'rolling-deploy'
  | 'changed-options'
  | 'crash-loop'
  | 'hung-work'
  | 'short-lived-processes'
  | 'server-restart'
  | 'planned-failover'
  | 'failover-at-one-address'
  | 'half-open-connections'
  | 'slow-server'
  | 'silent-member'
  | 'migration'
  | 'restored-backup'
  | 'full-server'
  | 'changed-credentials'
  | 'busy-database'
  | 'outage-under-load'
  | 'two-tenants'
  | 'wrong-clock'
  | 'tenfold-keys'

/** The events after which the open connections to the store's server are useless, while new ones work. */
export const STALE_CONNECTION_EVENTS: readonly EventName[] = ['failover-at-one-address', 'half-open-connections']

/** The events in which the application uses a setup call if its store has one, and otherwise the constructors. */
export const usesSetupCall = ({ event, store }: Scenario): boolean =>
  ['server-restart', 'half-open-connections'].includes(event) && ['postgres', 'mysql', 'redis'].includes(store)

/** The events that kill a process in the middle of its work. */
export const PROCESS_KILL_EVENTS: readonly EventName[] = ['crash-loop', 'hung-work']

export type StoreKind = 'postgres' | 'redis' | 'quorum' | 'mysql' | 'mongodb' | 'etcd' | 'nats' | 'kubernetes'

/** A line of the application's log. The type `done` means that a job has completed a unit of work. */
export interface LogLine {
  readonly process: string
  readonly tenant: string
  readonly feature: string
  readonly type: string
  readonly job: string
  /** When the line was logged, on the clock of `nowMs()`. */
  readonly atMs: number
  // biome-ignore lint/suspicious/noExplicitAny: each feature logs its own fields
  readonly [field: string]: any
}

/**
 * The event affects the server of `store`. With `postgres`, that server is also the application's database, and with
 * `redis` it is also its cache.
 */
export interface Scenario {
  readonly event: EventName
  readonly store: StoreKind
  /** Whether the processes reach Postgres through PgBouncer. */
  readonly isPooled?: boolean
}

/** The results of a test, from which a feature checks its guarantees. */
export interface Evidence extends Scenario {
  /** The lines of this feature and one tenant. */
  readonly lines: readonly LogLine[]
  readonly tenant: string
  /** A pool on the application's database. */
  readonly pool: pg.Pool
  /** Whether the store had lost data or had two primaries at this time, or less than a TTL before. */
  storeWasUnsafe(atMs: number): boolean
  /** Whether `storeWasUnsafe` holds at any time in this interval. */
  storeWasUnsafeBetween(start: number, end: number): boolean
  /** Whether the machine has stalled a process. If so, time bounds do not apply, and delay warnings are allowed. */
  readonly hasStalled: boolean
  /** The names of the processes that the test has killed. */
  readonly killed: readonly string[]
}

export interface Feature {
  /** Whether the feature runs in this scenario. By default, it runs in all. */
  runsIn?(scenario: Scenario): boolean
  /** Creates the application's tables, before any process starts. */
  prepare?(pool: pg.Pool): Promise<unknown>
  /** The jobs that must each log `done` after an event. */
  readonly jobs: readonly string[]
  /** Throws if the log or the database shows that a guarantee was violated. */
  expectSafe(evidence: Evidence): Promise<void> | void
  /** The warning codes that must be printed, and those that may be. Any other output fails the test. */
  warnings(scenario: Scenario): { readonly must?: readonly string[]; readonly may?: readonly string[] }
}

/** The clock of the application's log. It is monotonic, and all processes on the machine share it. */
export const nowMs = (): number => Number(process.hrtime.bigint()) / 1e6
