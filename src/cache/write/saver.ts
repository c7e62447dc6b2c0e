// Saves the entries of a write-behind journal to the database, in batches. If the save of a key fails, hangs or hits a
// database lock, the key is set aside and retried later. That way it does not delay other keys.

import { StoreError } from '../../core/errors.js'
import type { EventDispatcher } from '../../core/events.js'
import { sleep } from '../../core/sleep.js'
import { type MetricReading, registerMetricSource } from '../../core/telemetry.js'
import { withTimeLimit } from '../../core/time-limit.js'
import { BackgroundLoop } from '../background-loop.js'
import { describeCacheKey } from '../names.js'
import type { Target } from '../read/source.js'
import type { CacheTime } from '../time.js'
import type { CacheEvent, CacheKey } from '../types.js'
import {
  type BatchPolicy,
  initialBatchPolicy,
  nextBatchSize,
  policyAfterEmptyJournal,
  policyAfterFailure,
  policyAfterSuccess,
  policyBeforeBatch,
} from './batch-policy.js'
import type { JournalBackend, JournalBacklog, JournalEntry, JournalScope } from './journal.js'
import { warnBlockedEntriesAtClose, warnIfEntriesStranded } from './journal-warnings.js'
import type { TransactionScopes } from './transactions.js'

/** If `save` fails for an entry, the entry is retried after `RETRY_ROUNDS * everyMs`. */
const RETRY_ROUNDS = 10
/**
 * Other keys wait during each attempt to save an entry, so slow attempts must be rare. After a failed attempt, the
 * pause before the retry is at least `RETRY_FACTOR` times the duration of that attempt.
 */
const RETRY_FACTOR = 5
const FAILURES_PER_ROUND = 100
/** Shorter lock conflicts are normal on a busy database, and are not reported. */
const LOCKED_MS = 2_000
const LOCKED_RETRY_MS = 100
/**
 * A row that other writers keep busy is never free, so its save has to wait for its turn. These are the lock timeouts
 * of successive retries. Such a retry saves one key, so it holds no other key's row and rarely deadlocks.
 */
const LOCK_WAITS_MS = [200, 800, 3_000]
/** Other keys wait too. So after such a retry, no key gets a longer lock timeout for this many times its duration. */
const LOCK_WAIT_FACTOR = 2
/** If `everyMs` is longer, the journal is inspected `FIRST_LOOK_MS` after the start, and then every `LOOK_MS`. */
const FIRST_LOOK_MS = 1_000
const LOOK_MS = 10_000
/**
 * If two releases with different shapes write the same key, they have to take turns to save its entries. So while
 * another release is saving, the pause between two rounds is at most `TURN_MS`.
 */
const TURN_MS = 50
const TURNS_END_MS = 5_000

interface SaverContext {
  readonly time: CacheTime
  readonly events: EventDispatcher<CacheEvent>
  readonly transactions: TransactionScopes
}

/** Reads the text of journal entries. */
export interface JournalEntryDecoder<Key, Value> {
  decodeKey(entry: JournalEntry): Key
  decodeValue(entry: JournalEntry): Value
}

/** A key whose last save failed. */
interface Failure<Key> extends Target<Key> {
  readonly cause: unknown
  /** When the first of its consecutive failures happened. */
  readonly sinceMs: number
  /** How many of its consecutive failures were lock conflicts. */
  readonly conflicts: number
  /** Undefined once the retry is due. */
  retryAtMs: number | undefined
}

export class JournalSaver<Key extends CacheKey, Value> {
  readonly #context: SaverContext
  readonly #journal: JournalBackend<Key, Value>
  readonly #scope: JournalScope
  readonly #entries: JournalEntryDecoder<Key, Value>
  readonly #loop: BackgroundLoop
  /** `close` has a time limit for saving the remaining entries. This controller aborts when that limit is reached. */
  readonly #closed = new AbortController()
  readonly #failures = new Map<string, Failure<Key>>()
  #policy: BatchPolicy
  /** When the oldest unsaved entry was written, as of the last round. Undefined if there was none. */
  #oldestMs: number | undefined
  /** The result of the last look at the journal. */
  #backlog: JournalBacklog | undefined
  /** Until this time, another release counts as saving too (see `TURN_MS`). */
  #takesTurnsUntilMs = 0
  /** Before this time, no retry waits for a locked row (see `LOCK_WAIT_FACTOR`). */
  #waitsForLocksFromMs = 0
  /** When the next round is due. */
  #saveAtMs: number

  constructor(
    context: SaverContext,
    journal: JournalBackend<Key, Value>,
    scope: JournalScope,
    entries: JournalEntryDecoder<Key, Value>,
  ) {
    this.#context = context
    this.#journal = journal
    this.#scope = scope
    this.#entries = entries
    this.#policy = initialBatchPolicy(journal.maxEntries)
    this.#saveAtMs = context.time.now() + journal.everyMs
    this.#loop = new BackgroundLoop(context.time, () => this.#step())
    this.#loop.startAfter(Math.min(journal.everyMs, FIRST_LOOK_MS))
    registerMetricSource(this)
  }

  readings(): MetricReading[] {
    const ms = this.#oldestMs === undefined ? 0 : this.#context.time.now() - this.#oldestMs
    return [{ is: 'unsaved-age', name: this.#scope.namespace, ms }]
  }

  /**
   * Waits for the running writes to the journal (`appended`), then saves entries until `timeUp` aborts. Unsaved entries
   * stay in the journal.
   */
  async close(appended: Promise<void>, timeUp: AbortSignal): Promise<void> {
    timeUp.addEventListener('abort', () => this.#closed.abort(timeUp.reason))
    const locked = (): Failure<Key>[] => [...this.#failures.values()].filter(({ cause }) => this.#isLocked(cause))
    await this.#unlessClosed(() => appended).catch(() => {})
    await this.#loop.stop()
    await this.#saveAll({ wait: true })
    while (!timeUp.aborted && (locked().length > 0 || this.#backlog?.isBlocked)) {
      await sleep(this.#context.time.clock, LOCKED_RETRY_MS, { signal: timeUp })
      if (!timeUp.aborted) await this.#saveAll({ wait: true })
    }
    for (const { key, cause } of locked()) this.#report(key, cause)
    if (this.#backlog?.isBlocked) warnBlockedEntriesAtClose(this.#context.time.clock, this.#scope)
    this.#oldestMs = undefined
  }

  /** Returns the pause before the next step. */
  async #step(): Promise<number> {
    const { time } = this.#context
    const { everyMs } = this.#journal
    // A failure of an extra look is not reported, because the next round reports it.
    if (everyMs > FIRST_LOOK_MS && time.now() < this.#saveAtMs) await this.#look().catch(() => {})
    else {
      await this.#saveAll({ wait: false })
      const pauseMs = time.now() < this.#takesTurnsUntilMs ? Math.min(everyMs, TURN_MS) : everyMs
      this.#saveAtMs = time.now() + pauseMs
    }
    return Math.max(0, Math.min(this.#saveAtMs - time.now(), LOOK_MS))
  }

  async #look(): Promise<JournalBacklog> {
    const { time } = this.#context
    const backlog = await this.#unlessClosed(() => this.#journal.backlog(this.#scope))
    this.#oldestMs = backlog.ageMs === undefined ? undefined : time.now() - backlog.ageMs
    warnIfEntriesStranded(time.clock, this.#scope, backlog, this.#backlog === undefined)
    const isMoving = backlog.foreign?.id !== this.#backlog?.foreign?.id
    if (backlog.isBlocked && isMoving) this.#takesTurnsUntilMs = time.now() + TURNS_END_MS
    this.#backlog = backlog
    return backlog
  }

  async #saveAll({ wait }: { readonly wait: boolean }): Promise<void> {
    try {
      const backlog = await this.#look()
      if (backlog.ageMs === undefined) return await this.#forgetFailures()
      for (let failures = 0; failures < FAILURES_PER_ROUND; ) {
        const result = await this.#saveBatch(wait)
        if (result === 'done') return
        if (result === 'set-aside') failures++
      }
    } catch (cause) {
      this.#report(undefined, cause)
    }
  }

  /** A failing batch is narrowed down until the failing entry is found. Rejects if no entry is to blame. */
  async #saveBatch(wait: boolean): Promise<'more' | 'done' | 'set-aside'> {
    const { time, transactions } = this.#context
    const { maxEntries, saveTimeoutMs } = this.#journal
    const except = await this.#startDueRetries()
    const limit = nextBatchSize(this.#policy)
    const startMs = time.now()
    const timedOut = (): StoreError => saveTimeoutError(saveTimeoutMs)
    let taken: Target<Key>[] = []
    // Stays false if another process is saving.
    let hadJournalLock = false
    let waitsForRowLock = false
    const lockTimeoutMs = (entries: readonly JournalEntry[]): number | undefined => {
      const ms = this.#lockTimeoutMs(entries)
      waitsForRowLock = ms !== undefined
      return ms
    }
    const take = (signal: AbortSignal): Promise<boolean> =>
      this.#journal.take({ ...this.#scope, limit, except, wait, signal, lockTimeoutMs }, async (tx, entries) => {
        hadJournalLock = true
        taken = entries.map((entry) => ({ name: entry.name, key: this.#entries.decodeKey(entry) }))
        await this.#save(tx, entries)
        // After the save, the row can still differ from the cached value. For example, `save` may have updated nothing
        // because the application had deleted the row. So the keys are invalidated.
        await this.#invalidate(taken)
      })
    try {
      const hasMore = await transactions.run(() =>
        withTimeLimit(time.clock, { ms: saveTimeoutMs, timedOut, signal: this.#closed.signal }, take),
      )
      for (const { name } of taken) this.#failures.delete(name)
      // No more entries are waiting. If a failed key is still due for its retry, its entry has left the journal:
      // another process has saved the entry, or it was deleted.
      if (hadJournalLock && !hasMore) this.#forgetDue()
      this.#policy = policyAfterSuccess(this.#policy, { entries: taken.length, hasMore }, maxEntries)
      return hasMore ? 'more' : 'done'
    } catch (cause) {
      const [first] = taken
      if (first === undefined || this.#closed.signal.aborted) throw cause
      const tookMs = time.now() - startMs
      this.#policy = policyAfterFailure(this.#policy, { entries: taken.length, tookMs }, saveTimeoutMs)
      if (taken.length > 1) return 'more'
      this.#setAside(first, cause, tookMs)
      return 'set-aside'
    } finally {
      if (waitsForRowLock) this.#waitsForLocksFromMs = time.now() + LOCK_WAIT_FACTOR * (time.now() - startMs)
    }
  }

  #lockTimeoutMs([first, ...others]: readonly JournalEntry[]): number | undefined {
    const conflicts = this.#failures.get(first?.name ?? '')?.conflicts ?? 0
    if (conflicts === 0 || others.length > 0 || this.#context.time.now() < this.#waitsForLocksFromMs) return undefined
    const ms = LOCK_WAITS_MS[Math.min(conflicts, LOCK_WAITS_MS.length) - 1] as number
    return Math.min(ms, Math.ceil(this.#journal.saveTimeoutMs / 2))
  }

  /** Admits the failed keys whose retry is due to the next batch. Returns the names of the other failed keys. */
  async #startDueRetries(): Promise<string[]> {
    const nowMs = this.#context.time.now()
    const failures = [...this.#failures.values()]
    const { mayRetry } = this.#policy
    const due = failures.filter(({ retryAtMs }) => mayRetry && retryAtMs !== undefined && retryAtMs <= nowMs)
    for (const failure of due) failure.retryAtMs = undefined
    this.#policy = policyBeforeBatch(this.#policy, { isRetry: due.length > 0 })
    // An operator may have deleted a failed entry from the journal. Its value would then never be saved, but would
    // still be in the cache. So each key is invalidated before its retry.
    await this.#invalidate(due)
    return failures.filter(({ retryAtMs }) => retryAtMs !== undefined).map(({ name }) => name)
  }

  /** The journal is empty: another process has saved the failed entries, or an operator has deleted them. */
  #forgetFailures(): Promise<void> {
    const failures = [...this.#failures.values()]
    this.#failures.clear()
    this.#policy = policyAfterEmptyJournal(this.#policy)
    return this.#invalidate(failures)
  }

  #forgetDue(): void {
    for (const [name, { retryAtMs }] of this.#failures) if (retryAtMs === undefined) this.#failures.delete(name)
  }

  #setAside(target: Target<Key>, cause: unknown, tookMs: number): void {
    const nowMs = this.#context.time.now()
    const { sinceMs = nowMs, conflicts = 0 } = this.#failures.get(target.name) ?? {}
    const isLocked = this.#isLocked(cause)
    const pauseMs = Math.max(isLocked ? LOCKED_RETRY_MS : RETRY_ROUNDS * this.#journal.everyMs, RETRY_FACTOR * tookMs)
    this.#failures.set(target.name, {
      ...target,
      cause,
      sinceMs,
      conflicts: isLocked ? conflicts + 1 : 0,
      retryAtMs: nowMs + pauseMs,
    })
    if (!isLocked || nowMs - sinceMs >= LOCKED_MS) this.#report(target.key, cause)
  }

  /**
   * Splits the entries so that no call of `save` gets a key twice. Otherwise a statement such as `update … from
   * unnest(…)` could write the older of the two values.
   */
  async #save(tx: never, entries: readonly JournalEntry[]): Promise<void> {
    const pairs = new Map<string, readonly [Key, Value]>()
    for (const [i, entry] of entries.entries()) {
      pairs.set(entry.name, [this.#entries.decodeKey(entry), this.#entries.decodeValue(entry)])
      const next = entries[i + 1]
      if (next !== undefined && !pairs.has(next.name)) continue
      await this.#journal.save(tx, [...pairs.values()])
      pairs.clear()
    }
  }

  /** Inside `transactions.run`, the invalidations are sent when the transaction has ended. */
  async #invalidate(targets: readonly Target<Key>[]): Promise<void> {
    const { namespace } = this.#scope
    if (targets.length === 0) return
    await this.#context.transactions.sendOrDefer(
      targets.map(({ key, name }) => ({ invalidation: { kind: 'entry', name, isPrecaution: true }, namespace, key })),
    )
  }

  #isLocked(cause: unknown): boolean {
    return this.#journal.isLockConflict(cause)
  }

  #unlessClosed<T>(work: () => Promise<T>): Promise<T> {
    return withTimeLimit(this.#context.time.clock, { signal: this.#closed.signal }, work)
  }

  #report(key: Key | undefined, cause: unknown): void {
    const { namespace } = this.#scope
    const what = key === undefined ? 'the values' : `the key ${describeCacheKey(key)}`
    const subject = `${what} of ${JSON.stringify(namespace)}`
    this.#context.events.report(
      { type: 'save-failed', namespace, key, cause },
      {
        code: 'HOLDFAST_SAVE_FAILED',
        key: subject,
        summary: `write-behind cannot save ${subject}`,
        cause,
        nextStep:
          key === undefined
            ? 'Unsaved values stay in the journal, and are saved once this is fixed'
            : 'The value stays in the journal and is retried until this is fixed or the key is deleted',
      },
    )
  }
}

export const saveTimeoutError = (ms: number): StoreError =>
  new StoreError(
    `the transaction did not finish within saveTimeoutMs (${ms} ms): look for slow queries or locked rows, or raise saveTimeoutMs`,
    { outcome: 'unknown' },
  )
