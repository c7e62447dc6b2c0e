// Reads the facts of the whole store, for the page and the command.
import type { ClientContext } from '../../client/context.js'
import { describeCauses } from '../../core/causes.js'
import { hidePasswords } from '../../core/passwords.js'
import { sleep } from '../../core/sleep.js'
import type { LeaseRecord, ListOptions } from '../../protocol/contract.js'
import { keyFitsStore } from '../cas-register.js'
import { rethrowUnlessDenied } from '../schedule/control.js'
import { ScheduleClock } from '../schedule/schedule-clock.js'
import { stripUnsentReadPrefix } from './format.js'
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

/** A caller that was seen waiting counts for this long, because callers give up and come back. */
export const WAITER_WINDOW_MS = 30_000
const LOOK_POLL_MS = 1_000
/** How many keys one poll of `look` reads. Further keys take turns. */
const LOOK_KEYS_MAX = 100
/** If a listing yields nothing for this long, a single read shows whether the store is down or only large. */
const SILENCE_MS = 2_000
const CALL_TIMEOUT_MS = 5_000
const LIST_TIMEOUT_MS = 120_000
const PROBE_KEY = 'holdfast-probe'

export interface HealthReadOptions extends ListOptions {
  /** Waits for a silent store for as long as its client does. */
  readonly isPatient?: boolean
  /** Receives each record of the listing. Its key is without the client's prefix. */
  onRecord?(record: LeaseRecord): void
}

/** The facts of a store that could not be read. */
export const storeDownSnapshot = (error: unknown, nowMs: number): HealthSnapshot => ({
  nowMs,
  storeError: stripUnsentReadPrefix(hidePasswords(describeCauses(error))),
  tasks: [],
  locks: [],
})

/** Between reads, it remembers only for which keys it has seen waiters. */
export class HealthReader {
  readonly #context: ClientContext
  readonly #calendar: ScheduleClock
  #waited = new Map<string, { readonly token: number; readonly waiters: number; readonly seenMs: number }>()

  constructor(context: ClientContext) {
    this.#context = context
    this.#calendar = new ScheduleClock(context)
  }

  /** Lists the store once. Rejects if the store fails, and within seconds if it does not respond. */
  async read(options: HealthReadOptions = {}): Promise<HealthSnapshot> {
    const ended = new AbortController()
    const records = new Map<string, LeaseRecord>()
    try {
      const list = () => this.#list(options, records, ended.signal)
      if (options.isPatient) return this.#factsOf(records, await list())
      const listed = this.#context.caller.run('a listing', LIST_TIMEOUT_MS, list)
      const nowMs = await Promise.race([listed, this.#probe(records, ended.signal).then(() => listed)])
      return this.#factsOf(records, nowMs)
    } finally {
      ended.abort()
    }
  }

  /**
   * Like `read`, for a caller that reads only once. A stuck key shows only while a caller waits for it. So if keys have
   * been held for `stuckMs`, this method watches them for up to `lookMs`.
   */
  async readAndWatchStuckKeys(options: ListOptions, stuckMs: number, lookMs: number): Promise<HealthSnapshot> {
    const { alarms, caller, store, prefix, timeline } = this.#context
    const untilMs = timeline.now() + lookMs
    const records = new Map<string, LeaseRecord>()
    const facts = await this.read({ ...options, onRecord: (record) => records.set(record.key, record) })
    const known = new Set([...facts.tasks, ...facts.locks].map(({ key }) => key))
    const isSuspect = (record: LeaseRecord | null): record is LeaseRecord =>
      record?.state === 'held' && newestOf(record).heldMs >= stuckMs
    const suspects = [...records.values()]
      .filter((record) => isSuspect(record) && !known.has(resolveTaskName(record.key, (key) => records.get(key))))
      .filter((record) => !isTaskRegister(record.key, record) && !isPermitsRecord(record))
      .map(({ key }) => key)
    const locks = [...facts.locks]
    while (store.capabilities.fair && suspects.length > 0 && timeline.now() < untilMs) {
      await sleep(alarms, Math.min(LOOK_POLL_MS, untilMs - timeline.now()))
      const watched = suspects.splice(0, LOOK_KEYS_MAX)
      const inspect = (key: string) =>
        caller.run('an inspection', CALL_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
      const found = await Promise.all(watched.map(inspect))
      for (const [index, key] of watched.entries()) {
        const record = found[index] ?? null
        if (!isSuspect(record)) continue
        if (record.waiters.length === 0) suspects.push(key)
        else locks.push(lockFactsOf(key, record, record.waiters.length))
      }
    }
    return { ...facts, locks }
  }

  /** Returns the time at which the listing began. */
  async #list(options: HealthReadOptions, records: Map<string, LeaseRecord>, ended: AbortSignal): Promise<number> {
    const { store, prefix, timeline } = this.#context
    const startMs = timeline.now()
    let register: string | undefined
    const listing = store.list({ prefix: prefix + (options.prefix ?? ''), free: options.free === true })
    for await (const listed of listing) {
      if (ended.aborted) break
      const record = prefix === '' ? listed : { ...listed, key: listed.key.slice(prefix.length) }
      if (record.key === '') continue
      records.set(record.key, record)
      if (isTaskRegister(record.key, record)) register = listed.key
      options.onRecord?.(record)
    }
    // A listing of `sync:` omits `sync#permits`, without which waiting runs would count as missed.
    for (const key of register === undefined ? [] : possiblePermitKeys(options.prefix ?? '')) {
      const permits = await this.#inspectUnlisted(key)
      if (permits && isPermitsRecord(permits)) records.set(key, permits)
    }
    // It also omits `sync#health`, which a set can have before any of its entries has a record.
    for (const key of possibleSetNames(options.prefix ?? '').map((set) => set + HEALTH_SUFFIX)) {
      const health = await this.#inspectUnlisted(key)
      if (health && isTaskRegister(key, health)) records.set(key, health)
    }
    // Only tasks store times. Without one, the store's clock is left alone: an older NATS tells it only after a write.
    if (register !== undefined) await this.#calendar.measureSkew(register, { callTimeoutMs: SILENCE_MS, lateMs: 0 })
    return Math.round(this.#calendar.now() - (timeline.now() - startMs))
  }

  async #probe(records: ReadonlyMap<string, LeaseRecord>, signal: AbortSignal): Promise<void> {
    const { alarms } = this.#context
    while (!signal.aborted) {
      const count = records.size
      await sleep(alarms, SILENCE_MS, { signal })
      if (signal.aborted || records.size > count) continue
      await this.#inspectUnlisted(PROBE_KEY).catch((error: unknown) => {
        if (records.size === count) throw error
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

  #factsOf(records: ReadonlyMap<string, LeaseRecord>, nowMs: number): HealthSnapshot {
    const get = (key: string) => records.get(key)
    const seenMs = this.#context.timeline.now()
    const earlier = this.#waited
    this.#waited = new Map()
    const tasks: TaskStatus[] = []
    const locks: LockStatus[] = []
    const sets: ScheduleSetStatus[] = []
    for (const key of new Set(Array.from(records.keys(), (each) => resolveTaskName(each, get)))) {
      const set = buildScheduleSetStatus(key, get)
      if (set !== undefined) sets.push(set)
      const task = buildTaskStatus(key, get, nowMs)
      const record = records.get(key)
      if (task !== undefined) tasks.push(task)
      if (task !== undefined || record?.state !== 'held' || isPermitsRecord(record)) continue
      const { token } = newestOf(record)
      const waited = record.waiters.length > 0 ? { token, waiters: record.waiters.length, seenMs } : earlier.get(key)
      if (waited?.token !== token || seenMs - waited.seenMs > WAITER_WINDOW_MS) continue
      this.#waited.set(key, waited)
      locks.push(lockFactsOf(key, record, waited.waiters))
    }
    return { nowMs, tasks, locks, sets }
  }
}

const newestOf = (record: LeaseRecord) => record.holders?.at(-1) ?? record

function lockFactsOf(key: string, record: LeaseRecord, waiters: number): LockStatus {
  const { holder, heldMs } = newestOf(record)
  return { kind: 'lease', key, holder, heldMs, waiters }
}
