// Reads the facts of the whole store, for the page and the command.
import type { Context } from '../../client/context.js'
import { describeCauses } from '../../core/causes.js'
import { hidePasswords } from '../../core/passwords.js'
import { sleep } from '../../core/sleep.js'
import type { LeaseRecord, ListOptions } from '../../protocol/contract.js'
import { Calendar } from '../schedule/calendar.js'
import type { Facts, LockFacts, TaskFacts } from './facts.js'
import { nameOf, taskFactsOf } from './records.js'

/** A caller that was seen waiting counts for this long, because callers give up and come back. */
export const LOOK_MS = 30_000
/** If a listing yields nothing for this long, a single read shows whether the store is down or only large. */
const SILENCE_MS = 2_000
const CALL_TIMEOUT_MS = 5_000
const LIST_TIMEOUT_MS = 120_000
const PROBE_KEY = 'holdfast-probe'

export interface ReadOptions extends ListOptions {
  /** Receives each record of the listing. Its key is without the client's prefix. */
  onRecord?(record: LeaseRecord): void
}

/** The facts of a store that could not be read. */
export const factsOfFailure = (error: unknown, nowMs: number): Facts => ({
  nowMs,
  storeError: hidePasswords(describeCauses(error)),
  tasks: [],
  locks: [],
})

/** Between reads, it remembers only for which keys it has seen waiters. */
export class FactsReader {
  readonly #context: Context
  readonly #calendar: Calendar
  #waited = new Map<string, { readonly token: number; readonly waiters: number; readonly seenMs: number }>()

  constructor(context: Context) {
    this.#context = context
    this.#calendar = new Calendar(context)
  }

  /** Lists the store once. Rejects if the store fails, and within seconds if it does not respond. */
  async read(options: ReadOptions = {}): Promise<Facts> {
    const ended = new AbortController()
    const records = new Map<string, LeaseRecord>()
    try {
      const list = () => this.#list(options, records, ended.signal)
      const listed = this.#context.caller.run('a listing', LIST_TIMEOUT_MS, list)
      const nowMs = await Promise.race([listed, this.#probe(records, ended.signal).then(() => listed)])
      return this.#factsOf(records, nowMs)
    } finally {
      ended.abort()
    }
  }

  /** Returns the time at which the listing began. */
  async #list(options: ReadOptions, records: Map<string, LeaseRecord>, ended: AbortSignal): Promise<number> {
    const { store, prefix } = this.#context
    await this.#calendar.measure(prefix + PROBE_KEY, { callTimeoutMs: CALL_TIMEOUT_MS, lateMs: 0 })
    const nowMs = this.#calendar.now()
    const listing = store.list({ prefix: prefix + (options.prefix ?? ''), free: options.free === true })
    for await (const listed of listing) {
      if (ended.aborted) break
      const record = prefix === '' ? listed : { ...listed, key: listed.key.slice(prefix.length) }
      if (record.key === '') continue
      records.set(record.key, record)
      options.onRecord?.(record)
    }
    return nowMs
  }

  async #probe(records: ReadonlyMap<string, LeaseRecord>, signal: AbortSignal): Promise<void> {
    const { alarms, caller, store, prefix } = this.#context
    while (!signal.aborted) {
      const count = records.size
      await sleep(alarms, SILENCE_MS, { signal })
      if (signal.aborted || records.size > count) continue
      await caller
        .run('an inspect', CALL_TIMEOUT_MS, (call) => store.inspect(prefix + PROBE_KEY, call))
        .catch((error: unknown) => {
          if (records.size === count) throw error
        })
    }
  }

  #factsOf(records: ReadonlyMap<string, LeaseRecord>, nowMs: number): Facts {
    const get = (key: string) => records.get(key)
    const seenMs = this.#context.timeline.now()
    const earlier = this.#waited
    this.#waited = new Map()
    const tasks: TaskFacts[] = []
    const locks: LockFacts[] = []
    for (const key of new Set(Array.from(records.keys(), (each) => nameOf(each, get)))) {
      const task = taskFactsOf(key, get, nowMs)
      const record = records.get(key)
      if (task !== undefined) tasks.push(task)
      if (task !== undefined || record?.state !== 'held') continue
      const { holder, heldMs, token } = record.holders?.at(-1) ?? record
      const waited = record.waiters.length > 0 ? { token, waiters: record.waiters.length, seenMs } : earlier.get(key)
      if (waited?.token !== token || seenMs - waited.seenMs > LOOK_MS) continue
      this.#waited.set(key, waited)
      locks.push({ kind: 'lease', key, holder, heldMs, waiters: waited.waiters })
    }
    return { nowMs, tasks, locks }
  }
}
