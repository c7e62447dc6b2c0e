// Polls the store for the dashboard page. Each poll is a listing of all keys. All browsers share the same polls, so
// more browsers do not put more load on the store.
import type { ClientContext } from '../client/context.js'
import type { Alarm } from '../core/alarms.js'
import { deferred } from '../core/deferred.js'
import { singleFlight } from '../core/single-flight.js'
import { waitAtMost } from '../core/time-limit.js'
import type { LeaseRecord } from '../protocol/contract.js'
import { HealthReader, storeDownSnapshot } from '../tasks/health/health-reader.js'
import type { HealthSnapshot } from '../tasks/health/status.js'
import { StoreHistory } from './history.js'

const POLL_MS = 1_000
const UNWATCHED_POLL_MS = 10_000
/** If no browser has sent a request for this long, polling slows down to `UNWATCHED_POLL_MS`. */
const WATCHED_MS = 10_000
/**
 * After a listing, the poller pauses for at least 19 times the listing's duration. So it spends at most about 5 % of
 * its time on listings.
 */
const PAUSE_FACTOR = 19
const CALL_TIMEOUT_MS = 5_000
/** A browser's request waits at most this long for the store. After that, it is answered with the data read so far. */
const WAIT_MS = 2_000
/**
 * The first listing of a large store is slow. Once it has read this many keys, the waiting browsers get their answer.
 * The listing continues in the background.
 */
const FIRST_KEYS = 1_000

export class Poller {
  readonly history = new StoreHistory()
  sinceMs: number | undefined
  polledMs: number | undefined
  /** The result of the latest poll that has ended. */
  health: HealthSnapshot | undefined
  readonly #reader: HealthReader
  readonly #context: ClientContext
  readonly #lingerMs: number
  /**
   * The durations of the last three listings. The pause is computed from the shortest, because a single slow listing
   * does not mean that the store is large.
   */
  #durationsMs = [0, 0, 0]
  #visitedMs = Number.NEGATIVE_INFINITY
  #dueMs = Number.NEGATIVE_INFINITY
  #alarm: Alarm | undefined
  /**
   * The latest `inspect` call of each key. Browser requests for the same key share that call while it runs, and for one
   * second afterwards.
   */
  readonly #inspections = new Map<string, Promise<LeaseRecord | undefined>>()
  /** Resolves when the first poll has ended, or has read enough keys to show. */
  readonly #firstWait = deferred()

  /** Polling starts with the first visit, and stops `lingerMs` after the last. */
  constructor(context: ClientContext, lingerMs: number) {
    this.#context = context
    this.#reader = new HealthReader(context)
    this.#lingerMs = lingerMs
  }

  /** The time of day. */
  now(): number {
    const { timeline } = this.#context
    timeline.now() // updates wallMs
    return Math.round(timeline.wallMs)
  }

  /** Notes that a browser is open, and waits for a poll if one is due. */
  async noteVisitAndPoll(): Promise<void> {
    this.sinceMs ??= this.now()
    this.#visitedMs = this.#context.timeline.now()
    if (this.#visitedMs < this.#dueMs) return
    const poll = this.#poll().then(this.#firstWait.resolve)
    await waitAtMost(this.#context.alarms, WAIT_MS, this.polledMs === undefined ? this.#firstWait.promise : poll)
  }

  /**
   * Reads one key directly from the store, in two cases. The first is that the history knows no holder of the key: only
   * a direct read can tell who held a free key last. The second is that the latest listing is old, which is common with
   * a large store.
   */
  async inspectIfNeeded(key: string): Promise<LeaseRecord | undefined> {
    if (this.history.keys.get(key)?.terms.length && this.now() - (this.polledMs ?? 0) < 2 * POLL_MS) return undefined
    const { alarms, timeline } = this.#context
    const inspection =
      this.#inspections.get(key) ??
      this.inspect(key)
        .catch(() => undefined) // The next listing reports a failing store.
        .finally(() => alarms.set(timeline.now() + POLL_MS, () => this.#inspections.delete(key), false))
    this.#inspections.set(key, inspection)
    return await waitAtMost(alarms, WAIT_MS, inspection)
  }

  async inspect(key: string): Promise<LeaseRecord | undefined> {
    const { caller, store, prefix } = this.#context
    const record = await caller.run('an inspection', CALL_TIMEOUT_MS, (call) => store.inspect(prefix + key, call))
    this.history.observe(key, record ?? undefined, this.now())
    return record ?? undefined
  }

  readonly #poll = singleFlight(async (): Promise<void> => {
    const { alarms, timeline } = this.#context
    alarms.cancel(this.#alarm)
    if (this.#context.closing) {
      this.health = storeDownSnapshot('the client is closed: pass an open client to createUi', this.now())
      return
    }
    const startMs = timeline.now()
    this.health = await this.#list().catch((error: unknown) => storeDownSnapshot(error, this.now()))
    const endMs = timeline.now()
    // The duration of a listing serves as a measure of the store's size. A failed listing may have waited for a
    // timeout, so its duration is not recorded.
    if (this.health.storeError === undefined) this.#durationsMs = [...this.#durationsMs.slice(1), endMs - startMs]
    this.#dueMs = endMs + Math.max(POLL_MS, PAUSE_FACTOR * Math.min(...this.#durationsMs))
    const unvisitedMs = endMs - this.#visitedMs
    if (unvisitedMs > this.#lingerMs) return
    const nextMs = Math.max(this.#dueMs, unvisitedMs > WATCHED_MS ? endMs + UNWATCHED_POLL_MS : 0)
    this.#alarm = alarms.set(nextMs, () => void this.#poll(), false)
  })

  async #list(): Promise<HealthSnapshot> {
    const startMs = this.now()
    const listed = new Set<string>()
    const facts = await this.#reader.read({
      onRecord: (record) => {
        listed.add(record.key)
        this.history.observe(record.key, record, this.now())
        if (listed.size === FIRST_KEYS) this.#firstWait.resolve()
      },
    })
    this.history.finishListing(listed, startMs)
    for (const task of facts.tasks) if (task.kind === 'schedule') this.history.keys.get(task.key)?.attachRuns(task.runs)
    this.polledMs = startMs
    return facts
  }
}
