// Queues the writes of this process for SQLite's write lock. SQLite's own busy handler blocks the event loop and is
// unfair: one process can commit thousands of transactions while another commits only one.
//
// Writes that are queued together share a transaction. While another process has the lock, the queue retries every 1 to
// 2 ms. The delay never grows, because a process with a long delay would keep losing the lock to faster processes. A
// process that writes continuously could also starve the others. So once it detects other writers, it makes regular
// pauses.

import type { Clock, Timer } from '../../../core/clock.js'
import { ClosedError, HoldfastError, StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { ConnectionManager, FileConnection } from './connection.js'
import { isBusy, isRetryable, outcomeAfterError, toStoreError } from './failure.js'

/** How long a call without a timeout waits for the lock. */
export const LOCK_WAIT_MS = 5_000

/** How long a transaction may stay open. It is then committed, even if more jobs are queued. */
const TRANSACTION_MS = 2

/** How long the process may keep writing before it yields to the event loop and to other processes. */
const BURST_MS = 5

/** The pause in which another process can take the lock. A waiting process retries at least once per pause. */
const GAP_MS = 2

/** The range of the delay before a retry, when another process has the lock. */
const RETRY_MS_MIN = 1
const RETRY_MS_MAX = 2

/** How long the lock counts as contended after another process was last seen writing. */
const CONTENDED_MS = 100

/** A burst is a series of writes in quick succession. A pause of this length between writes ends the burst. */
const PAUSE_MS = 1

/** One write operation. */
export interface WriteOperation<Value> {
  /**
   * Runs inside a transaction, and may run again after a rollback. After a HoldfastError, the queue still commits the
   * transaction for the other operations in it. So `run` must not throw a HoldfastError once it has written.
   */
  run(connection: FileConnection): Value
  /** Tries the operation as one statement. Returns undefined, with nothing changed, if `run` is needed. */
  fastPath?(connection: FileConnection): Value | undefined
}

/** A queued operation and its caller. */
interface Job {
  run(connection: FileConnection): void
  /** Returns whether the fast path has completed the job. */
  fastPath(connection: FileConnection): boolean
  /** After the commit. */
  done(): void
  fail(error: HoldfastError): void
  readonly queuedMonoMs: number
  readonly deadlineMonoMs: number
  readonly call: CallOptions | undefined
}

/**
 * The queue of one process for the write lock. A queued write normally starts in a microtask. After BURST_MS of
 * writing, the queue lets the event loop run before it continues. If other processes are writing too, the queue also
 * leaves the lock free for GAP_MS.
 */
export class WriteQueue {
  readonly #connections: ConnectionManager
  readonly #path: string
  readonly #clock: Clock
  readonly #random: Random

  #jobs: Job[] = []
  #scheduled: 'no' | 'soon' | 'after this turn of the loop' = 'no' // when `#flush` will be called
  #timer: Timer | undefined
  #closed = false
  #unbatchedJobs = 0 // After a batch has failed, this many jobs get a transaction each.
  #busyError: unknown // The error of the most recent attempt to write, if that attempt has to be retried.

  #loopTurnMonoMs: number | undefined // when this process first wrote in this turn of the event loop
  #burstMonoMs = 0 // when the current burst of writes began
  #wroteMonoMs = 0
  #contendedUntilMonoMs = 0
  #dataVersion: unknown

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
      this.#submit({
        run(connection) {
          value = work.fastPath?.(connection) ?? work.run(connection)
        },
        fastPath(connection) {
          const fastPath = work.fastPath?.(connection)
          if (fastPath !== undefined) value = fastPath
          return fastPath !== undefined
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
      if (this.#closed) throw closed(this.#path)
      try {
        return query(this.#connections.get())
      } catch (error) {
        if (error instanceof HoldfastError) throw error
        this.#connections.discard()
        if (!isRetryable(error) || this.#clock.monoMs() >= deadlineMonoMs) throw toStoreError(error, this.#path, 'none')
      }
      await sleep(this.#clock, this.#retryMs())
      if (call?.signal?.aborted) throw aborted(call.signal)
    }
  }

  /** Rejects all queued and future calls. */
  close(): void {
    this.#closed = true
    this.#timer?.cancel()
    const jobs = this.#jobs
    this.#jobs = []
    for (const job of jobs) job.fail(closed(this.#path))
  }

  #submit(job: Job): void {
    if (this.#closed) {
      job.fail(closed(this.#path))
      return
    }
    this.#jobs.push(job)
    if (this.#scheduled !== 'no') return
    this.#scheduled = 'soon'
    queueMicrotask(this.#flush) // deferred, so that jobs of the same tick share a transaction
  }

  readonly #flush = (): void => {
    this.#scheduled = 'no'
    const nowMonoMs = this.#clock.monoMs()
    this.#rejectOverdue(nowMonoMs)
    if (this.#jobs.length === 0) return
    const connection = this.#connection(nowMonoMs)
    if (connection === undefined) return
    const [first, second] = this.#jobs
    // The fast path runs a lone job as one statement, without `begin`. It is skipped while other processes are writing.
    // The statement would probably fail with BUSY, and the connection would then have to be reopened. When `begin`
    // fails with BUSY, the connection stays usable.
    const alone = second === undefined && nowMonoMs >= this.#contendedUntilMonoMs ? first : undefined
    if (alone === undefined || !this.#fastPath(connection, alone, nowMonoMs)) {
      if (!this.#begin(connection, nowMonoMs)) return
      const jobs = this.#jobs
      this.#jobs = []
      const left = this.#transaction(connection, jobs, nowMonoMs)
      if (left.length > 0) this.#jobs = [...left, ...this.#jobs]
    }
    this.#wroteMonoMs = this.#clock.monoMs()
    if (this.#jobs.length > 0 && this.#scheduled === 'no') this.#afterLoopTurn()
    else this.#noticeLoopTurn(nowMonoMs)
  }

  /** Rejects the jobs that have timed out or were aborted. They have written nothing. */
  #rejectOverdue(nowMonoMs: number): void {
    const gone = (job: Job) => nowMonoMs >= job.deadlineMonoMs || this.#isAborted(job)
    if (!this.#jobs.some(gone)) return
    const jobs = this.#jobs
    this.#jobs = jobs.filter((job) => !gone(job))
    for (const job of jobs.filter(gone)) {
      if (this.#isAborted(job)) job.fail(aborted(job.call?.signal))
      else job.fail(timedOut(this.#path, nowMonoMs - job.queuedMonoMs, this.#busyError))
    }
  }

  /**
   * Whether the call was aborted. In calls from Holdfast's client, `signal` is an inherited getter that creates the
   * signal on first use. Creating a signal costs more than a write on the fast path. The client never submits a call
   * that is already aborted. So the getter is read only after the queue has had to wait for a retry.
   */
  #isAborted({ call }: Job): boolean {
    if (call === undefined || (this.#busyError === undefined && !Object.hasOwn(call, 'signal'))) return false
    return call.signal?.aborted === true
  }

  /**
   * Returns the connection, or undefined if the queue cannot write at the moment. That happens when a pause is due or
   * the file cannot be opened. In both cases, this method has scheduled another flush or rejected the jobs.
   */
  #connection(nowMonoMs: number): FileConnection | undefined {
    if (this.#loopTurnMonoMs !== undefined && nowMonoMs - this.#loopTurnMonoMs >= BURST_MS) {
      this.#afterLoopTurn()
      return undefined
    }
    try {
      const connection = this.#connections.get()
      if (!this.#shouldPause(connection, nowMonoMs)) return connection
      this.#afterMs(GAP_MS)
    } catch (error) {
      this.#handleError(error, nowMonoMs, 'none')
    }
    return undefined
  }

  /** Takes the write lock. If another process has it, schedules a retry and returns false. */
  #begin(connection: FileConnection, nowMonoMs: number): boolean {
    try {
      connection.begin()
      this.#busyError = undefined
      return true
    } catch (error) {
      if (isBusy(error)) this.#retryLater(error, nowMonoMs)
      else this.#handleError(error, nowMonoMs, 'none')
      return false
    }
  }

  /** Tries a single job on the fast path. Returns false if the job needs a transaction. */
  #fastPath(connection: FileConnection, job: Job, nowMonoMs: number): boolean {
    try {
      if (!job.fastPath(connection)) return false
    } catch (error) {
      this.#handleError(error, nowMonoMs, outcomeAfterError(error))
      return true
    }
    this.#busyError = undefined
    this.#jobs = []
    job.done()
    return true
  }

  #handleError(error: unknown, nowMonoMs: number, outcome: 'none' | 'unknown'): void {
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
    if (nowMonoMs - this.#wroteMonoMs >= PAUSE_MS) {
      this.#burstMonoMs = nowMonoMs
      return false
    }
    if (nowMonoMs - this.#burstMonoMs < BURST_MS) return false
    this.#burstMonoMs = nowMonoMs
    const version = connection.dataVersion()
    if (this.#dataVersion !== undefined && version !== this.#dataVersion)
      this.#contendedUntilMonoMs = nowMonoMs + CONTENDED_MS
    this.#dataVersion = version
    return nowMonoMs < this.#contendedUntilMonoMs
  }

  #retryLater(error: unknown, nowMonoMs: number): void {
    this.#busyError = error
    this.#contendedUntilMonoMs = nowMonoMs + CONTENDED_MS
    this.#afterMs(this.#retryMs())
  }

  /** Runs jobs in the open transaction and commits. Returns the jobs that still have to run. */
  #transaction(connection: FileConnection, jobs: readonly Job[], startMonoMs: number): readonly Job[] {
    const ran: Job[] = []
    let next = 0
    try {
      for (const job of jobs) {
        next++
        try {
          job.run(connection)
          ran.push(job)
        } catch (error) {
          if (!(error instanceof HoldfastError)) {
            ran.push(job)
            throw error
          }
          job.fail(error) // this job wrote nothing, so the others can still commit
        }
        if (this.#unbatchedJobs > 0 || this.#clock.monoMs() - startMonoMs >= TRANSACTION_MS) break
      }
    } catch (error) {
      return [...this.#rolledBack(ran, error, startMonoMs), ...jobs.slice(next)]
    }
    try {
      connection.commit()
    } catch (error) {
      if (isBusy(error)) return [...this.#rolledBack(ran, error, startMonoMs), ...jobs.slice(next)]
      this.#connections.discard()
      for (const job of ran) job.fail(toStoreError(error, this.#path, 'unknown'))
      return jobs.slice(next)
    }
    if (this.#unbatchedJobs > 0) this.#unbatchedJobs--
    for (const job of ran) job.done()
    return next < jobs.length ? jobs.slice(next) : EMPTY
  }

  /**
   * Returns the jobs to repeat after a rollback. If a retry cannot fix the error, one of the jobs may have caused it.
   * Each job is then repeated in its own transaction, so that a bad job cannot fail the others.
   */
  #rolledBack(jobs: readonly Job[], error: unknown, nowMonoMs: number): readonly Job[] {
    this.#connections.discard()
    if (isRetryable(error)) {
      this.#retryLater(error, nowMonoMs)
      return jobs
    }
    if (jobs.length > 1) {
      this.#unbatchedJobs = jobs.length
      return jobs
    }
    if (this.#unbatchedJobs > 0) this.#unbatchedJobs--
    for (const job of jobs) job.fail(toStoreError(error, this.#path, 'none'))
    return EMPTY
  }

  #retryMs(): number {
    return RETRY_MS_MIN + (RETRY_MS_MAX - RETRY_MS_MIN) * this.#random.unit()
  }

  #afterMs(delayMs: number): void {
    this.#scheduled = 'soon'
    this.#timer = this.#clock.setTimer(delayMs, this.#flush)
  }

  /**
   * Flushes after the event loop has run timers and I/O. Otherwise a loop of awaited writes would run entirely in
   * microtasks, and block the event loop.
   */
  #afterLoopTurn(): void {
    this.#scheduled = 'after this turn of the loop'
    this.#noticeLoopTurn(this.#clock.monoMs())
  }

  #noticeLoopTurn(nowMonoMs: number): void {
    if (this.#loopTurnMonoMs !== undefined) return
    this.#loopTurnMonoMs = nowMonoMs
    setImmediate(this.#loopTurned)
  }

  readonly #loopTurned = (): void => {
    this.#loopTurnMonoMs = undefined
    if (this.#scheduled === 'after this turn of the loop') this.#flush()
  }
}

const EMPTY: readonly Job[] = []

const closed = (path: string) =>
  new StoreError(`the store of ${path} is closed: create a new one, or close it after its last use`, {
    outcome: 'none',
    cause: new ClosedError('this store is closed'),
  })

const aborted = (signal: AbortSignal | undefined) =>
  new StoreError('the call was aborted before it was sent', { outcome: 'none', cause: signal?.reason })

function timedOut(path: string, waitedMs: number, busy: unknown): StoreError {
  const why =
    busy === undefined
      ? 'this process was busy with other work: look for code that blocks the event loop'
      : 'another process holds its write lock: look for a transaction that stays open'
  return new StoreError(`${path} could not be written for ${Math.round(waitedMs)} ms: ${why}`, {
    outcome: 'none',
    cause: busy,
  })
}
