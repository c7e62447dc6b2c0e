// Queues the writes of this process for SQLite's write lock. SQLite's own busy handler blocks the event loop and is
// unfair: one process can commit thousands of transactions while another commits only one.
//
// - Group commit: writes that are queued together share a transaction.
// - Retries: while another process has the lock, the queue retries every 1 to 2 ms. The delay never grows, because a
//   process with a long delay would keep losing the lock to faster processes.
// - Fairness: after a burst of continuous writing, the queue lets the event loop run. If other processes are writing
//   too, it also leaves the lock free for a moment, so that they do not starve.

import type { Clock, Timer } from '../../../core/clock.js'
import { ClosedError, HoldfastError, StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { FileConnection } from './connection.js'
import type { ConnectionManager } from './connection-manager.js'
import { isBusy, isRetryable, outcomeAfterError, toStoreError } from './failure.js'

/** How long a call without a timeout waits for the lock. */
export const LOCK_WAIT_MS = 5_000

/** How long a transaction may stay open. It is then committed, even if more jobs are queued. */
const TRANSACTION_MS_MAX = 2

/** How long the process may keep writing before it yields to the event loop and to other processes. */
const BURST_MS_MAX = 5

/** The pause in which another process can take the lock. A waiting process retries at least once per pause. */
const FAIRNESS_PAUSE_MS = 2

const RETRY_MS_MIN = 1
const RETRY_MS_MAX = 2

/** How long the lock counts as contended after another process was last seen writing. */
const CONTENDED_MS = 100

/** A gap of this length between two writes ends a burst. */
const BURST_GAP_MS = 1

export interface WriteOperation<Value> {
  /**
   * Runs inside a transaction, and may run again after a rollback. After a HoldfastError, the queue still commits the
   * transaction for the other operations in it. So `run` must not throw a HoldfastError once it has written.
   */
  run(connection: FileConnection): Value
  /** Tries the operation as one statement. Returns undefined, with nothing changed, if `run` is needed. */
  fastPath?(connection: FileConnection): Value | undefined
}

interface Job {
  run(connection: FileConnection): void
  /** Returns whether the fast path has completed the job. */
  fastPath(connection: FileConnection): boolean
  /** Resolves the caller's promise, after the commit. */
  done(): void
  fail(error: HoldfastError): void
  readonly queuedMonoMs: number
  readonly deadlineMonoMs: number
  readonly call: CallOptions | undefined
}

export class WriteQueue {
  readonly #connections: ConnectionManager
  readonly #path: string
  readonly #clock: Clock
  readonly #random: Random

  #jobs: Job[] = []
  #flushScheduled: 'no' | 'soon' | 'after this turn of the loop' = 'no' // 'soon' means by a microtask or a timer.
  #flushTimer: Timer | undefined
  #isClosed = false
  #unbatchedJobCount = 0 // After a batch has failed, this many jobs get a transaction each.
  #lastRetryableError: unknown // The error of the most recent attempt to write, if that attempt has to be retried.

  #loopTurnStartMonoMs: number | undefined // when this process first wrote in this turn of the event loop
  #burstStartMonoMs = 0
  #lastWriteMonoMs = 0
  #contendedUntilMonoMs = 0
  #lastDataVersion: unknown // SQLite's `data_version`, which changes when another connection commits.

  constructor(options: { connections: ConnectionManager; path: string; clock: Clock; random: Random }) {
    this.#connections = options.connections
    this.#path = options.path
    this.#clock = options.clock
    this.#random = options.random
  }

  /**
   * Runs the work in a write transaction, and resolves after the commit. Rejects with StoreError. The outcome is
   * `unknown` if the commit failed, and `none` after a timeout, an abort or a rollback.
   */
  write<Value>(work: WriteOperation<Value>, call?: CallOptions): Promise<Value> {
    return new Promise((resolve, reject) => {
      const queuedMonoMs = this.#clock.monoMs()
      let value: Value
      this.#enqueueJob({
        run(connection) {
          value = work.fastPath?.(connection) ?? work.run(connection)
        },
        fastPath(connection) {
          const fastResult = work.fastPath?.(connection)
          if (fastResult !== undefined) value = fastResult
          return fastResult !== undefined
        },
        done: () => resolve(value),
        fail: reject,
        queuedMonoMs,
        deadlineMonoMs: queuedMonoMs + (call?.timeoutMs ?? LOCK_WAIT_MS),
        call,
      })
    })
  }

  /** Reads without the write lock. A read has to wait only while the file is being opened, closed or recovered. */
  async read<Value>(query: (connection: FileConnection) => Value, call?: CallOptions): Promise<Value> {
    const deadlineMonoMs = this.#clock.monoMs() + (call?.timeoutMs ?? LOCK_WAIT_MS)
    while (true) {
      if (this.#isClosed) throw closedError(this.#path)
      try {
        return query(this.#connections.get())
      } catch (error) {
        if (error instanceof HoldfastError) throw error
        this.#connections.discard()
        if (!isRetryable(error) || this.#clock.monoMs() >= deadlineMonoMs) throw toStoreError(error, this.#path, 'none')
      }

      await sleep(this.#clock, this.#randomRetryDelayMs())
      if (call?.signal?.aborted) throw abortedError(call.signal)
    }
  }

  close(): void {
    this.#isClosed = true
    this.#flushTimer?.cancel()
    const jobs = this.#jobs
    this.#jobs = []
    for (const job of jobs) job.fail(closedError(this.#path))
  }

  #enqueueJob(job: Job): void {
    if (this.#isClosed) {
      job.fail(closedError(this.#path))
      return
    }

    this.#jobs.push(job)
    if (this.#flushScheduled !== 'no') return
    this.#flushScheduled = 'soon'
    queueMicrotask(this.#flush) // deferred, so that jobs of the same tick share a transaction
  }

  readonly #flush = (): void => {
    this.#flushScheduled = 'no'
    const nowMonoMs = this.#clock.monoMs()
    this.#rejectOverdue(nowMonoMs)
    if (this.#jobs.length === 0) return

    const connection = this.#connectOrPostpone(nowMonoMs)
    if (connection === undefined) return

    const [firstJob, secondJob] = this.#jobs
    // The fast path runs a lone job as one statement, without `begin`. It is skipped while other processes are writing.
    // The statement would probably fail with BUSY, and the connection would then have to be reopened. When `begin`
    // fails with BUSY, the connection stays usable.
    const fastPathJob = secondJob === undefined && nowMonoMs >= this.#contendedUntilMonoMs ? firstJob : undefined
    if (fastPathJob === undefined || !this.#tryFastPath(connection, fastPathJob, nowMonoMs)) {
      if (!this.#tryBeginTransaction(connection, nowMonoMs)) return
      const jobs = this.#jobs
      this.#jobs = []
      const remainingJobs = this.#runAndCommit(connection, jobs, nowMonoMs)
      if (remainingJobs.length > 0) this.#jobs = [...remainingJobs, ...this.#jobs]
    }

    this.#lastWriteMonoMs = this.#clock.monoMs()
    if (this.#jobs.length > 0 && this.#flushScheduled === 'no') this.#flushAfterLoopTurn()
    else this.#trackLoopTurn(nowMonoMs)
  }

  #rejectOverdue(nowMonoMs: number): void {
    const isOverdue = (job: Job) => nowMonoMs >= job.deadlineMonoMs || this.#isAborted(job)
    if (!this.#jobs.some(isOverdue)) return

    const jobs = this.#jobs
    this.#jobs = jobs.filter((job) => !isOverdue(job))
    for (const job of jobs.filter(isOverdue)) {
      if (this.#isAborted(job)) job.fail(abortedError(job.call?.signal))
      else job.fail(timeoutError(this.#path, nowMonoMs - job.queuedMonoMs, this.#lastRetryableError))
    }
  }

  /**
   * In calls from Holdfast's client, `signal` is an inherited getter that creates the signal on first use. Creating a
   * signal costs more than a write on the fast path. The client never submits a call that is already aborted. So the
   * getter is read only after the queue has had to wait for a retry.
   */
  #isAborted({ call }: Job): boolean {
    if (call === undefined || (this.#lastRetryableError === undefined && !Object.hasOwn(call, 'signal'))) return false
    return call.signal?.aborted === true
  }

  /**
   * Returns the connection, or undefined if the queue cannot write at the moment. That happens when a pause is due or
   * the file cannot be opened. In both cases, this method has scheduled another flush or rejected the jobs.
   */
  #connectOrPostpone(nowMonoMs: number): FileConnection | undefined {
    if (this.#loopTurnStartMonoMs !== undefined && nowMonoMs - this.#loopTurnStartMonoMs >= BURST_MS_MAX) {
      this.#flushAfterLoopTurn()
      return undefined
    }

    try {
      const connection = this.#connections.get()
      if (!this.#shouldPause(connection, nowMonoMs)) return connection
      this.#flushAfterDelay(FAIRNESS_PAUSE_MS)
    } catch (error) {
      this.#retryOrFailAll(error, nowMonoMs, 'none')
    }
    return undefined
  }

  #tryBeginTransaction(connection: FileConnection, nowMonoMs: number): boolean {
    try {
      connection.begin()
      this.#lastRetryableError = undefined
      return true
    } catch (error) {
      if (isBusy(error)) this.#retryLater(error, nowMonoMs)
      else this.#retryOrFailAll(error, nowMonoMs, 'none')
      return false
    }
  }

  /** Returns false if the job needs a transaction, and true if it has been settled or scheduled for a retry. */
  #tryFastPath(connection: FileConnection, job: Job, nowMonoMs: number): boolean {
    try {
      if (!job.fastPath(connection)) return false
    } catch (error) {
      this.#retryOrFailAll(error, nowMonoMs, outcomeAfterError(error))
      return true
    }

    this.#lastRetryableError = undefined
    this.#jobs = []
    job.done()
    return true
  }

  #retryOrFailAll(error: unknown, nowMonoMs: number, outcome: 'none' | 'unknown'): void {
    this.#connections.discard()
    if (isRetryable(error)) {
      this.#retryLater(error, nowMonoMs)
      return
    }

    const jobs = this.#jobs
    this.#jobs = []
    for (const job of jobs) job.fail(toStoreError(error, this.#path, outcome))
  }

  /** Whether to pause for other processes after a long burst. Queries the file once per burst. */
  #shouldPause(connection: FileConnection, nowMonoMs: number): boolean {
    if (nowMonoMs - this.#lastWriteMonoMs >= BURST_GAP_MS) {
      this.#burstStartMonoMs = nowMonoMs
      return false
    }
    if (nowMonoMs - this.#burstStartMonoMs < BURST_MS_MAX) return false

    this.#burstStartMonoMs = nowMonoMs
    const version = connection.dataVersion()
    if (this.#lastDataVersion !== undefined && version !== this.#lastDataVersion)
      this.#contendedUntilMonoMs = nowMonoMs + CONTENDED_MS
    this.#lastDataVersion = version
    return nowMonoMs < this.#contendedUntilMonoMs
  }

  #retryLater(error: unknown, nowMonoMs: number): void {
    this.#lastRetryableError = error
    this.#contendedUntilMonoMs = nowMonoMs + CONTENDED_MS
    this.#flushAfterDelay(this.#randomRetryDelayMs())
  }

  /** Returns the jobs that still have to run. */
  #runAndCommit(connection: FileConnection, jobs: readonly Job[], startMonoMs: number): readonly Job[] {
    const jobsInTransaction: Job[] = []
    let nextIndex = 0

    try {
      for (const job of jobs) {
        nextIndex++
        try {
          job.run(connection)
          jobsInTransaction.push(job)
        } catch (error) {
          if (!(error instanceof HoldfastError)) {
            jobsInTransaction.push(job)
            throw error
          }
          job.fail(error) // this job wrote nothing, so the others can still commit
        }
        if (this.#unbatchedJobCount > 0 || this.#clock.monoMs() - startMonoMs >= TRANSACTION_MS_MAX) break
      }
    } catch (error) {
      return [...this.#rollBackJobs(jobsInTransaction, error, startMonoMs), ...jobs.slice(nextIndex)]
    }

    try {
      connection.commit()
    } catch (error) {
      if (isBusy(error)) return [...this.#rollBackJobs(jobsInTransaction, error, startMonoMs), ...jobs.slice(nextIndex)]
      this.#connections.discard()
      for (const job of jobsInTransaction) job.fail(toStoreError(error, this.#path, 'unknown'))
      return jobs.slice(nextIndex)
    }

    if (this.#unbatchedJobCount > 0) this.#unbatchedJobCount--
    for (const job of jobsInTransaction) job.done()
    return nextIndex < jobs.length ? jobs.slice(nextIndex) : NO_JOBS
  }

  /**
   * Returns the jobs to repeat after a rollback. If a retry cannot fix the error, one of the jobs may have caused it.
   * Each job is then repeated in its own transaction, so that a bad job cannot fail the others.
   */
  #rollBackJobs(jobs: readonly Job[], error: unknown, nowMonoMs: number): readonly Job[] {
    this.#connections.discard()
    if (isRetryable(error)) {
      this.#retryLater(error, nowMonoMs)
      return jobs
    }

    if (jobs.length > 1) {
      this.#unbatchedJobCount = jobs.length
      return jobs
    }

    if (this.#unbatchedJobCount > 0) this.#unbatchedJobCount--
    for (const job of jobs) job.fail(toStoreError(error, this.#path, 'none'))
    return NO_JOBS
  }

  #randomRetryDelayMs(): number {
    return RETRY_MS_MIN + (RETRY_MS_MAX - RETRY_MS_MIN) * this.#random.unit()
  }

  #flushAfterDelay(delayMs: number): void {
    this.#flushScheduled = 'soon'
    this.#flushTimer = this.#clock.setTimer(delayMs, this.#flush)
  }

  /**
   * Flushes after the event loop has run timers and I/O. Otherwise a loop of awaited writes would run entirely in
   * microtasks, and block the event loop.
   */
  #flushAfterLoopTurn(): void {
    this.#flushScheduled = 'after this turn of the loop'
    this.#trackLoopTurn(this.#clock.monoMs())
  }

  #trackLoopTurn(nowMonoMs: number): void {
    if (this.#loopTurnStartMonoMs !== undefined) return
    this.#loopTurnStartMonoMs = nowMonoMs
    setImmediate(this.#onLoopTurnEnd)
  }

  readonly #onLoopTurnEnd = (): void => {
    this.#loopTurnStartMonoMs = undefined
    if (this.#flushScheduled === 'after this turn of the loop') this.#flush()
  }
}

const NO_JOBS: readonly Job[] = []

const closedError = (path: string) =>
  new StoreError(`the store of ${path} is closed: create a new one, or close it after its last use`, {
    outcome: 'none',
    cause: new ClosedError('this store is closed'),
  })

const abortedError = (signal: AbortSignal | undefined) =>
  new StoreError('the call was aborted before it was sent', { outcome: 'none', cause: signal?.reason })

function timeoutError(path: string, waitedMs: number, busyError: unknown): StoreError {
  const explanation =
    busyError === undefined
      ? 'this process was busy with other work: look for code that blocks the event loop'
      : 'another process holds its write lock: look for a transaction that stays open'
  return new StoreError(`${path} could not be written for ${Math.round(waitedMs)} ms: ${explanation}`, {
    outcome: 'none',
    cause: busyError,
  })
}
