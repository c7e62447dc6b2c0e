// The background half of write-behind: moves pending writes from the journal (a durable queue) to their database rows.
//
// Every `everyMs`, a round drains the journal in batches, one transaction each. One bad key must not block the rest, so
// if a batch fails, hangs or hits a row lock:
// 1. Smaller batches follow until the failing key is alone (batch-policy.ts).
// 2. That key is set aside: its entries stay in the journal, and later batches skip them.
// 3. After a delay, the key is retried.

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

const RETRY_DELAY_ROUNDS = 10
/** Other keys wait during each attempt, so the retry delay is at least this many times the attempt's duration. */
const RETRY_DELAY_FACTOR = 5
const FAILURES_PER_ROUND_MAX = 100

/** Shorter lock conflicts are normal on a busy database, and are not reported. */
const REPORT_LOCK_CONFLICT_AFTER_MS = 2_000
const LOCK_CONFLICT_RETRY_MS = 100
/**
 * The lock timeouts of successive retries. A row that other writers keep busy is never free, so its save has to queue
 * for the lock. Such a retry saves one key, so it holds no other key's row and rarely deadlocks.
 */
const ROW_LOCK_TIMEOUTS_MS = [200, 800, 3_000]
/** Such a retry delays other keys, so no key queues for a lock again for this many times the retry's duration. */
const LOCK_WAIT_COOLDOWN_FACTOR = 2

/** Even if rounds are rarer, the backlog is checked this soon and this often, for the metrics and warnings. */
const FIRST_BACKLOG_CHECK_MS = 1_000
const BACKLOG_CHECK_INTERVAL_MS = 10_000

/**
 * Two releases that encode values differently can each save only their own entries. If both write the same key, they
 * have to alternate. So for a while after the other release has made progress, rounds follow each other quickly.
 */
const FAST_ROUND_INTERVAL_MS = 50
const FAST_ROUNDS_PERIOD_MS = 5_000

interface SaverContext {
  readonly time: CacheTime
  readonly events: EventDispatcher<CacheEvent>
  readonly transactions: TransactionScopes
}

export interface JournalEntryDecoder<Key, Value> {
  decodeKey(entry: JournalEntry): Key
  decodeValue(entry: JournalEntry): Value
}

interface FailedKey<Key> extends Target<Key> {
  readonly cause: unknown
  readonly failingSinceMs: number
  readonly lockConflictsInARow: number
  /** Undefined once the retry is due. */
  retryAtMs: number | undefined
}

export class JournalSaver<Key extends CacheKey, Value> {
  readonly #context: SaverContext
  readonly #journal: JournalBackend<Key, Value>
  readonly #scope: JournalScope
  readonly #decoder: JournalEntryDecoder<Key, Value>
  readonly #loop: BackgroundLoop
  readonly #closeDeadline = new AbortController()
  readonly #failedKeys = new Map<string, FailedKey<Key>>()
  #policy: BatchPolicy
  /** When the oldest unsaved entry was written, as of the last round. Undefined if there was none. */
  #oldestUnsavedAtMs: number | undefined
  #lastBacklog: JournalBacklog | undefined
  #fastRoundsUntilMs = 0
  #lockWaitCooldownUntilMs = 0
  #nextRoundAtMs: number

  constructor(
    context: SaverContext,
    journal: JournalBackend<Key, Value>,
    scope: JournalScope,
    decoder: JournalEntryDecoder<Key, Value>,
  ) {
    this.#context = context
    this.#journal = journal
    this.#scope = scope
    this.#decoder = decoder
    this.#policy = initialBatchPolicy(journal.maxEntries)

    this.#nextRoundAtMs = context.time.now() + journal.everyMs
    this.#loop = new BackgroundLoop(context.time, () => this.#saveOrCheckBacklog())
    this.#loop.startAfter(Math.min(journal.everyMs, FIRST_BACKLOG_CHECK_MS))
    registerMetricSource(this)
  }

  readings(): MetricReading[] {
    const ms = this.#oldestUnsavedAtMs === undefined ? 0 : this.#context.time.now() - this.#oldestUnsavedAtMs
    return [{ is: 'unsaved-age', name: this.#scope.namespace, ms }]
  }

  /** Waits for running writes to the journal, then saves until `deadline` aborts. The rest stays in the journal. */
  async close(pendingWrites: Promise<void>, deadline: AbortSignal): Promise<void> {
    deadline.addEventListener('abort', () => this.#closeDeadline.abort(deadline.reason))
    const lockedKeys = (): FailedKey<Key>[] =>
      [...this.#failedKeys.values()].filter(({ cause }) => this.#isLockConflict(cause))

    await this.#withCloseDeadline(() => pendingWrites).catch(() => {})
    await this.#loop.stop()
    await this.#runRound({ wait: true })
    while (!deadline.aborted && (lockedKeys().length > 0 || this.#lastBacklog?.isBlocked)) {
      await sleep(this.#context.time.clock, LOCK_CONFLICT_RETRY_MS, { signal: deadline })
      if (!deadline.aborted) await this.#runRound({ wait: true })
    }

    for (const { key, cause } of lockedKeys()) this.#reportSaveFailure(key, cause)
    if (this.#lastBacklog?.isBlocked) warnBlockedEntriesAtClose(this.#context.time.clock, this.#scope)
    this.#oldestUnsavedAtMs = undefined
  }

  async #saveOrCheckBacklog(): Promise<number> {
    const { time } = this.#context
    const { everyMs } = this.#journal
    const isBetweenRounds = everyMs > FIRST_BACKLOG_CHECK_MS && time.now() < this.#nextRoundAtMs
    // A failed check between rounds is not reported, because the next round reports the failure.
    if (isBetweenRounds) await this.#checkBacklog().catch(() => {})
    else {
      await this.#runRound({ wait: false })
      const pauseMs = time.now() < this.#fastRoundsUntilMs ? Math.min(everyMs, FAST_ROUND_INTERVAL_MS) : everyMs
      this.#nextRoundAtMs = time.now() + pauseMs
    }
    return Math.max(0, Math.min(this.#nextRoundAtMs - time.now(), BACKLOG_CHECK_INTERVAL_MS))
  }

  async #checkBacklog(): Promise<JournalBacklog> {
    const { time } = this.#context
    const backlog = await this.#withCloseDeadline(() => this.#journal.backlog(this.#scope))
    this.#oldestUnsavedAtMs = backlog.ageMs === undefined ? undefined : time.now() - backlog.ageMs
    const isFirstCheck = this.#lastBacklog === undefined
    warnIfEntriesStranded(time.clock, this.#scope, backlog, isFirstCheck)

    // `foreign` is the oldest entry that only another release can save.
    const hasOtherReleaseProgressed = backlog.foreign?.id !== this.#lastBacklog?.foreign?.id
    if (backlog.isBlocked && hasOtherReleaseProgressed) this.#fastRoundsUntilMs = time.now() + FAST_ROUNDS_PERIOD_MS
    this.#lastBacklog = backlog
    return backlog
  }

  /** If another process is saving, `wait` decides whether to wait for it or to skip the round. */
  async #runRound({ wait }: { readonly wait: boolean }): Promise<void> {
    try {
      const backlog = await this.#checkBacklog()
      if (backlog.ageMs === undefined) return await this.#forgetAllFailures()

      for (let failures = 0; failures < FAILURES_PER_ROUND_MAX;) {
        const result = await this.#saveBatch(wait)
        if (result === 'done') return
        if (result === 'set-aside') failures++
      }
    } catch (cause) {
      this.#reportSaveFailure(undefined, cause)
    }
  }

  /** Returns 'more' also if a batch of several entries failed and must be split. Rejects if no entry is to blame. */
  async #saveBatch(wait: boolean): Promise<'more' | 'done' | 'set-aside'> {
    const { time, transactions } = this.#context
    const { maxEntries, saveTimeoutMs } = this.#journal
    const setAsideNames = await this.#startDueRetries()
    const limit = nextBatchSize(this.#policy)
    const startedAtMs = time.now()
    const timedOut = (): StoreError => saveTimeoutError(saveTimeoutMs)

    let batch: Target<Key>[] = []
    // Stays false if another process is saving.
    let hadJournalLock = false
    let waitsForRowLock = false
    const lockTimeoutMs = (entries: readonly JournalEntry[]): number | undefined => {
      const ms = this.#chooseRowLockTimeoutMs(entries)
      waitsForRowLock = ms !== undefined
      return ms
    }

    const takeAndSave = (signal: AbortSignal): Promise<boolean> =>
      this.#journal.take(
        { ...this.#scope, limit, except: setAsideNames, wait, signal, lockTimeoutMs },
        async (tx, entries) => {
          hadJournalLock = true
          batch = entries.map((entry) => ({ name: entry.name, key: this.#decoder.decodeKey(entry) }))
          await this.#saveEntries(tx, entries)
          // The row can still differ from the cached value, for example if `save` updated nothing because the
          // application had deleted the row.
          await this.#invalidate(batch)
        },
      )

    try {
      const hasMore = await transactions.run(() =>
        withTimeLimit(time.clock, { ms: saveTimeoutMs, timedOut, signal: this.#closeDeadline.signal }, takeAndSave),
      )
      for (const { name } of batch) this.#failedKeys.delete(name)
      // No more entries are waiting. If a failed key is still due for its retry, its entry has left the journal:
      // another process has saved the entry, or it was deleted.
      if (hadJournalLock && !hasMore) this.#forgetDueFailures()
      this.#policy = policyAfterSuccess(this.#policy, { entryCount: batch.length, hasMore }, maxEntries)
      return hasMore ? 'more' : 'done'
    } catch (cause) {
      const [first] = batch
      if (first === undefined || this.#closeDeadline.signal.aborted) throw cause

      const tookMs = time.now() - startedAtMs
      this.#policy = policyAfterFailure(this.#policy, { entryCount: batch.length, tookMs }, saveTimeoutMs)
      if (batch.length > 1) return 'more'
      this.#setAside(first, cause, tookMs)
      return 'set-aside'
    } finally {
      if (waitsForRowLock)
        this.#lockWaitCooldownUntilMs = time.now() + LOCK_WAIT_COOLDOWN_FACTOR * (time.now() - startedAtMs)
    }
  }

  /** Returns undefined for the journal's brief default. */
  #chooseRowLockTimeoutMs([first, ...others]: readonly JournalEntry[]): number | undefined {
    const conflictCount = this.#failedKeys.get(first?.name ?? '')?.lockConflictsInARow ?? 0
    const isSingleRetryAfterConflict = conflictCount > 0 && others.length === 0
    if (!isSingleRetryAfterConflict || this.#context.time.now() < this.#lockWaitCooldownUntilMs) return undefined

    const ms = ROW_LOCK_TIMEOUTS_MS[Math.min(conflictCount, ROW_LOCK_TIMEOUTS_MS.length) - 1] as number
    return Math.min(ms, Math.ceil(this.#journal.saveTimeoutMs / 2))
  }

  /** Admits the failed keys whose retry is due to the next batch. Returns the names of the other failed keys. */
  async #startDueRetries(): Promise<string[]> {
    const nowMs = this.#context.time.now()
    const failures = [...this.#failedKeys.values()]
    const { mayRetry } = this.#policy
    const dueFailures = failures.filter(({ retryAtMs }) => mayRetry && retryAtMs !== undefined && retryAtMs <= nowMs)
    for (const failure of dueFailures) failure.retryAtMs = undefined
    this.#policy = policyBeforeBatch(this.#policy, { isRetry: dueFailures.length > 0 })

    // An operator may have deleted a failed entry from the journal. Its value would then never be saved, but would
    // still be in the cache. So each key is invalidated before its retry.
    await this.#invalidate(dueFailures)
    return failures.filter(({ retryAtMs }) => retryAtMs !== undefined).map(({ name }) => name)
  }

  /** The journal is empty: another process has saved the failed entries, or an operator has deleted them. */
  #forgetAllFailures(): Promise<void> {
    const failures = [...this.#failedKeys.values()]
    this.#failedKeys.clear()
    this.#policy = policyAfterEmptyJournal(this.#policy)
    return this.#invalidate(failures)
  }

  #forgetDueFailures(): void {
    for (const [name, { retryAtMs }] of this.#failedKeys) if (retryAtMs === undefined) this.#failedKeys.delete(name)
  }

  #setAside(target: Target<Key>, cause: unknown, tookMs: number): void {
    const nowMs = this.#context.time.now()
    const { failingSinceMs = nowMs, lockConflictsInARow = 0 } = this.#failedKeys.get(target.name) ?? {}
    const isLockConflict = this.#isLockConflict(cause)
    const minPauseMs = isLockConflict ? LOCK_CONFLICT_RETRY_MS : RETRY_DELAY_ROUNDS * this.#journal.everyMs
    const pauseMs = Math.max(minPauseMs, RETRY_DELAY_FACTOR * tookMs)

    this.#failedKeys.set(target.name, {
      ...target,
      cause,
      failingSinceMs,
      lockConflictsInARow: isLockConflict ? lockConflictsInARow + 1 : 0,
      retryAtMs: nowMs + pauseMs,
    })
    if (!isLockConflict || nowMs - failingSinceMs >= REPORT_LOCK_CONFLICT_AFTER_MS)
      this.#reportSaveFailure(target.key, cause)
  }

  /**
   * Splits the entries so that no call of `save` gets a key twice. Otherwise a statement such as `update … from
   * unnest(…)` could write the older of the two values.
   */
  async #saveEntries(tx: never, entries: readonly JournalEntry[]): Promise<void> {
    const pairs = new Map<string, readonly [Key, Value]>()
    for (const [i, entry] of entries.entries()) {
      pairs.set(entry.name, [this.#decoder.decodeKey(entry), this.#decoder.decodeValue(entry)])
      const next = entries[i + 1]
      const isLastOfCall = next === undefined || pairs.has(next.name)
      if (isLastOfCall) {
        await this.#journal.save(tx, [...pairs.values()])
        pairs.clear()
      }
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

  #isLockConflict(cause: unknown): boolean {
    return this.#journal.isLockConflict(cause)
  }

  #withCloseDeadline<T>(work: () => Promise<T>): Promise<T> {
    return withTimeLimit(this.#context.time.clock, { signal: this.#closeDeadline.signal }, work)
  }

  #reportSaveFailure(key: Key | undefined, cause: unknown): void {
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
