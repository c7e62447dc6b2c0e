// Builds the `HealthSnapshot` in which the web UI and the CLI look for problems. It lists the store's records, and
// groups them into tasks (schedules, elections and partitions) and contended locks.

import { sleep } from '../../core/sleep.js'
import type { LocksContext } from '../../locks/context.js'
import type { LeaseRecord, ListOptions } from '../../protocol/contract.js'
import { keyFitsStore } from '../cas-register.js'
import { rethrowUnlessDenied } from '../schedule/control.js'
import { ScheduleClock } from '../schedule/schedule-clock.js'
import {
  buildScheduleSetStatus,
  buildTaskStatus,
  isPermitsRecord,
  isTaskRegister,
  possiblePermitKeys,
  possibleSetNames,
  resolveTaskName,
} from './records.js'
import { HEALTH_SUFFIX } from './set-record.js'
import type { HealthSnapshot, LockStatus, ScheduleSetStatus, TaskStatus } from './status.js'
import { describeStoreError, PROBE_KEY, probeStore } from './store-probe.js'

/** A caller that was seen waiting counts for this long, because callers give up and come back between listings. */
export const WAITER_WINDOW_MS = 30_000
const WAITER_POLL_MS = 1_000
/** Further keys are polled round-robin. */
const KEYS_PER_POLL_MAX = 100
/** If a listing yields nothing for this long, a single read shows whether the store is down or only large. */
const LISTING_STALL_MS = 2_000
const CALL_TIMEOUT_MS = 5_000
const LIST_TIMEOUT_MS = 120_000

export interface HealthReadOptions extends ListOptions {
  /** Turns off the probe and the listing's timeout, which leaves only the timeouts of the database client. */
  readonly isPatient?: boolean
  /** Receives each record of the listing. Its key is without the client's prefix. */
  onRecord?(record: LeaseRecord): void
}

export const storeDownSnapshot = (error: unknown, nowMs: number): HealthSnapshot => ({
  nowMs,
  storeError: describeStoreError(error),
  tasks: [],
  locks: [],
})

export class HealthReader {
  readonly #context: LocksContext
  readonly #scheduleClock: ScheduleClock
  #lastSeenWaiters = new Map<string, { readonly token: number; readonly waiters: number; readonly seenMs: number }>()

  constructor(context: LocksContext) {
    this.#context = context
    this.#scheduleClock = new ScheduleClock(context)
  }

  /** Rejects if the store fails, and within seconds if it does not respond. */
  async read(options: HealthReadOptions = {}): Promise<HealthSnapshot> {
    const readEnded = new AbortController()
    const records = new Map<string, LeaseRecord>()
    try {
      const list = () => this.#listRecords(options, records, readEnded.signal)
      if (options.isPatient) return this.#buildSnapshot(records, await list())

      const listing = this.#context.caller.run('a listing', LIST_TIMEOUT_MS, list)
      const nowMs = await Promise.race([
        listing,
        this.#probeWhileStalled(records, readEnded.signal).then(() => listing),
      ])
      return this.#buildSnapshot(records, nowMs)
    } finally {
      readEnded.abort()
    }
  }

  /** Like `read`, and also finds out whether the store would grant a lock. */
  async readAndProbe(options: HealthReadOptions = {}): Promise<HealthSnapshot> {
    const snapshot = await this.read(options)
    const refusal = await probeStore(this.#context, { keyPrefix: options.prefix, timeoutMs: LIST_TIMEOUT_MS })
    return { ...snapshot, refusal }
  }

  /**
   * Like `readAndProbe`, for a caller that reads only once and so has no earlier waiters to go by. Locks that have been
   * held for `stuckMs` are polled for waiters, for up to `watchMs`.
   */
  async readAndWatchStuckKeys(options: ListOptions, stuckMs: number, watchMs: number): Promise<HealthSnapshot> {
    const { alarms, caller, store, prefix, timeline } = this.#context
    const untilMs = timeline.now() + watchMs
    const records = new Map<string, LeaseRecord>()
    const snapshot = await this.readAndProbe({ ...options, onRecord: (record) => records.set(record.key, record) })

    const reportedKeys = new Set([...snapshot.tasks, ...snapshot.locks].map(({ key }) => key))
    const isLongHeld = (record: LeaseRecord | null): record is LeaseRecord =>
      record?.state === 'held' && newestHolder(record).heldMs >= stuckMs
    const keysToPoll = [...records.values()]
      .filter(
        (record) => isLongHeld(record) && !reportedKeys.has(resolveTaskName(record.key, (key) => records.get(key))),
      )
      .filter((record) => !isTaskRegister(record.key, record) && !isPermitsRecord(record))
      .map(({ key }) => key)

    const locks = [...snapshot.locks]
    // Only a fair store queues its waiters.
    while (store.capabilities.fair && keysToPoll.length > 0 && timeline.now() < untilMs) {
      await sleep(alarms, Math.min(WAITER_POLL_MS, untilMs - timeline.now()))
      const batch = keysToPoll.splice(0, KEYS_PER_POLL_MAX)
      const inspect = (key: string) =>
        caller.run('an inspection', CALL_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
      const batchRecords = await Promise.all(batch.map(inspect))

      for (const [index, key] of batch.entries()) {
        const record = batchRecords[index] ?? null
        if (!isLongHeld(record)) continue
        if (record.waiters.length === 0) keysToPoll.push(key)
        else locks.push(buildLockStatus(key, record, record.waiters.length))
      }
    }
    return { ...snapshot, locks }
  }

  /** Fills `records`. Returns the time at which the listing began, corrected for the skew from the store's clock. */
  async #listRecords(
    options: HealthReadOptions,
    records: Map<string, LeaseRecord>,
    readEnded: AbortSignal,
  ): Promise<number> {
    const { store, prefix, timeline } = this.#context
    const startedAtMs = timeline.now()
    let anyTaskKey: string | undefined
    const listing = store.list({ prefix: prefix + (options.prefix ?? ''), free: options.free === true })
    for await (const prefixedRecord of listing) {
      if (readEnded.aborted) break
      const record =
        prefix === '' ? prefixedRecord : { ...prefixedRecord, key: prefixedRecord.key.slice(prefix.length) }
      if (record.key === '') continue
      records.set(record.key, record)
      if (isTaskRegister(record.key, record)) anyTaskKey = prefixedRecord.key
      options.onRecord?.(record)
    }

    // The prefix `sync:` matches the schedules of the set `sync`, but not the set's own records. Without its semaphore,
    // `sync#permits`, runs that are waiting for a permit would count as missed.
    for (const key of anyTaskKey === undefined ? [] : possiblePermitKeys(options.prefix ?? '')) {
      const permits = await this.#inspectUnlisted(key)
      if (permits && isPermitsRecord(permits)) records.set(key, permits)
    }
    // `sync#health` can exist before any of the set's schedules has a record.
    for (const key of possibleSetNames(options.prefix ?? '').map((set) => set + HEALTH_SUFFIX)) {
      const health = await this.#inspectUnlisted(key)
      if (health && isTaskRegister(key, health)) records.set(key, health)
    }

    // Only tasks store timestamps. Without any, skip reading the store's clock, which takes a write on an older NATS.
    if (anyTaskKey !== undefined)
      await this.#scheduleClock.measureSkew(anyTaskKey, { callTimeoutMs: LISTING_STALL_MS, lateMs: 0 })
    return Math.round(this.#scheduleClock.now() - (timeline.now() - startedAtMs))
  }

  /** Reads one key whenever the listing stalls. Rejects if that read fails and the listing has still not advanced. */
  async #probeWhileStalled(records: ReadonlyMap<string, LeaseRecord>, signal: AbortSignal): Promise<void> {
    const { alarms } = this.#context
    while (!signal.aborted) {
      const countBeforeSleep = records.size
      await sleep(alarms, LISTING_STALL_MS, { signal })
      if (signal.aborted || records.size > countBeforeSleep) continue
      await this.#inspectUnlisted(PROBE_KEY).catch((error: unknown) => {
        if (records.size === countBeforeSleep) throw error
      })
    }
  }

  /** Reads a key outside the listing. A login may be limited to the listed keys, so a denied read finds no record. */
  async #inspectUnlisted(key: string): Promise<LeaseRecord | null | undefined> {
    const { caller, store, prefix } = this.#context
    if (!keyFitsStore(this.#context, key)) return null
    return caller
      .run('an inspection', CALL_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
      .catch(rethrowUnlessDenied)
  }

  #buildSnapshot(records: ReadonlyMap<string, LeaseRecord>, nowMs: number): HealthSnapshot {
    const getRecord = (key: string) => records.get(key)
    const seenMs = this.#context.timeline.now()
    const previousWaiters = this.#lastSeenWaiters
    this.#lastSeenWaiters = new Map()

    const tasks: TaskStatus[] = []
    const locks: LockStatus[] = []
    const sets: ScheduleSetStatus[] = []
    for (const key of new Set(Array.from(records.keys(), (recordKey) => resolveTaskName(recordKey, getRecord)))) {
      const set = buildScheduleSetStatus(key, getRecord)
      if (set !== undefined) sets.push(set)

      const task = buildTaskStatus(key, getRecord, nowMs)
      const record = records.get(key)
      if (task !== undefined) tasks.push(task)
      const isHeldLock = task === undefined && record?.state === 'held' && !isPermitsRecord(record)
      if (!isHeldLock) continue

      // Report the lock if callers have recently waited for its current holder.
      const { token } = newestHolder(record)
      const lastSeen =
        record.waiters.length > 0 ? { token, waiters: record.waiters.length, seenMs } : previousWaiters.get(key)
      if (lastSeen?.token !== token || seenMs - lastSeen.seenMs > WAITER_WINDOW_MS) continue
      this.#lastSeenWaiters.set(key, lastSeen)
      locks.push(buildLockStatus(key, record, lastSeen.waiters))
    }
    return { nowMs, tasks, locks, sets }
  }
}

const newestHolder = (record: LeaseRecord) => record.holders?.at(-1) ?? record

function buildLockStatus(key: string, record: LeaseRecord, waiters: number): LockStatus {
  const { holder, heldMs } = newestHolder(record)
  return { kind: 'lease', key, holder, heldMs, waiters }
}
