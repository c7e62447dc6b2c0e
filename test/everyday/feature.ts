// What a feature of the application tells the tests. A feature is a module in application/features/ that does the work,
// and a module of the same name in features/ that judges it.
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

/** The events that kill a process in the middle of its work. */
export const PROCESS_KILL_EVENTS: readonly EventName[] = ['crash-loop', 'hung-work']

export type StoreKind = 'postgres' | 'redis' | 'quorum' | 'mysql' | 'mongodb' | 'etcd' | 'nats' | 'kubernetes'

/** A line of the application's log. `done` means that a job has done a piece of work. */
export interface LogLine {
  readonly process: string
  readonly tenant: string
  readonly feature: string
  readonly type: string
  readonly job: string
  /** In ms of `now()`. */
  readonly atMs: number
  // biome-ignore lint/suspicious/noExplicitAny: each feature logs its own fields
  readonly [field: string]: any
}

/** The event strikes the server of `store`. With `postgres` that is also the application's database, with `redis` its cache. */
export interface Scenario {
  readonly event: EventName
  readonly store: StoreKind
}

export interface Evidence extends Scenario {
  /** The lines of this feature and one tenant. */
  readonly lines: readonly LogLine[]
  readonly tenant: string
  /** A pool on the application's database. */
  readonly pool: pg.Pool
  /** Whether the store had lost data or had two primaries at this time, or less than a ttl before. */
  storeWasUnsafe(atMs: number): boolean
  /** Whether `storeWasUnsafe` holds at any time in this interval. */
  storeWasUnsafeBetween(start: number, end: number): boolean
  /** Whether the machine has stalled a process. Bounds of time, and silence about delays, then do not apply. */
  readonly hasStalled: boolean
  /** The names of the processes that the scene has killed. */
  readonly killed: readonly string[]
}

export interface Feature {
  /** Whether the feature runs in this scene. Default: in all. */
  runsIn?(scenario: Scenario): boolean
  /** Creates the application's tables, before any process starts. */
  prepare?(pool: pg.Pool): Promise<unknown>
  /** "Goes on": after an event, each of these jobs has to log `done`. */
  readonly jobs: readonly string[]
  /** "Safe": throws if the log or the database shows a violation. */
  expectSafe(evidence: Evidence): Promise<void> | void
  /** "Says so": the warning codes that have to be printed, and those that may be. Any other output fails the test. */
  warnings(scenario: Scenario): { readonly must?: readonly string[]; readonly may?: readonly string[] }
}

/** The clock of the application's log. */
export const nowMs = (): number => Number(process.hrtime.bigint()) / 1e6
