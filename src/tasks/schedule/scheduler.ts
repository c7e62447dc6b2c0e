// The loop of one scheduled job in one process. The job's lease decides which process runs the job. The job's register
// is a stored value that all processes share. Each scheduled time is recorded there before its run starts, so that no
// other process starts a run for the same time.

import { FINISH_SHARE } from '../../client/close.js'
import type { RunOutcome } from '../../client/inspect.js'
import type { Lease } from '../../client/lease.js'
import type { LeaseHandle } from '../../client/lease-handle.js'
import type { LeaseOptions } from '../../client/options.js'
import { backoffMs } from '../../core/backoff.js'
import { LeaseLostError, StoreError } from '../../core/errors.js'
import type { SkipReason } from '../../core/events.js'
import type { CallTimes } from '../../core/repeats.js'
import { sleep } from '../../core/sleep.js'
import { Backoff } from '../backoff.js'
import type { CasRegister, RegisterVersion } from '../cas-register.js'
import type { BackgroundTask, TaskHost } from '../task.js'
import type { Calendar } from './calendar.js'
import {
  AHEAD_MS_MAX,
  decide,
  dueAfter,
  isForeign,
  mayRecordLate,
  ON_TIME_MS,
  type Progress,
  parseProgress,
  type Rules,
  type Run,
  type RunRecord,
  withNext,
} from './progress.js'
import type { Reports } from './reports.js'
import { latestTime } from './times.js'
import type { CurrentRun } from './types.js'

export interface Job extends Omit<Rules, 'upSinceMs'> {
  readonly finishOnShutdown: boolean
  /** When `schedule` was called, on the client's timeline. */
  readonly addedMs: number
  readonly leaseOptions: LeaseOptions
  readonly ttlMs: number
  readonly callTimes: CallTimes
  readonly register: CasRegister
  readonly calendar: Calendar
  readonly reports: Reports
  work(run: CurrentRun): unknown
}

/** The job's progress, and the version of the register that a write replaces. */
interface Stored {
  readonly progress: Progress
  readonly version: RegisterVersion
}

/** The pause between checks while a run is due or running, and another process holds the lease. */
const RECHECK_BACKOFF = { minMs: 250, maxMs: 5_000 }
/**
 * Timers pause while the machine is suspended, and they ignore changes of the clock. A single long timer could thus
 * fire at the wrong time of day. So the scheduler wakes up at this interval and reads the clock again.
 */
const CLOCK_CHECK_MS = 30_000
/** Stored progress that lies more than this far in the future is reported. */
const AHEAD_MS_NORMAL = 60_000

export class Scheduler {
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  /**
   * Aborts the job's leases when the task is stopped. With `finishOnShutdown`, a run that is in progress first gets
   * time to finish.
   */
  readonly #shutdown = new AbortController()
  /**
   * Rebuilt before each check, because the wall clock may have been corrected. `upSinceMs` must follow such a
   * correction, so it is recomputed as the current time minus the time that has elapsed since the `schedule` call.
   */
  #rules!: Rules
  /** The latest `Progress.last` that this process has seen. It is used if the register is missing. */
  #knownLast: number | undefined
  /**
   * True once the register has held the next time of this process's schedule. While the flag is false, this process
   * tries to write that time. The flag is never reset. If it were, two processes with different schedules would
   * overwrite each other's next time again and again.
   */
  #isAnnounced = false
  /** The reason for the next `run-skipped` events. */
  #missedBecause: SkipReason = 'too-late'
  /**
   * Counts the calls of the job's function. `#check` uses the count to tell whether the function ran under a lease. If
   * the function did not run, the lease is released at once, regardless of `minHoldMs`.
   */
  #runs = 0
  #failuresInARow = 0
  /** The progress after the latest run, until it is stored. */
  #unrecorded: Progress | undefined

  constructor(host: TaskHost, task: BackgroundTask, job: Job) {
    this.#host = host
    this.#task = task
    this.#job = job
    task.signal.addEventListener('abort', () => {
      const { alarms, timeline } = host.context
      const abort = (): void => {
        task.mayFinish = false
        this.#shutdown.abort(task.signal.reason)
      }
      if (task.mayFinish) alarms.set(timeline.now() + FINISH_SHARE * task.drainMs, abort, false)
      else abort()
    })
  }

  async run(): Promise<void> {
    const task = this.#task
    const { next, ttlMs } = this.#job
    const backoff = new Backoff()
    let rechecks = 0
    while (!task.stopped) {
      let nextTime = next(this.#now())
      let pauseMs = Number.POSITIVE_INFINITY
      try {
        await this.#checkClock()
        nextTime = next(this.#now())
        if (await this.#check()) {
          if (nextTime === Number.POSITIVE_INFINITY) return
          rechecks = 0
          this.#missedBecause = 'too-late'
        } else pauseMs = Math.min(backoffMs(++rechecks, RECHECK_BACKOFF), ttlMs / 4)
        backoff.reset()
      } catch (cause) {
        if (task.stopped) return
        pauseMs = Math.min(backoff.next(), Math.max(0, nextTime - this.#now()))
        this.#missedBecause = 'store-failed'
        task.reportFailure(cause, pauseMs)
      }
      await this.#sleepUntil(Math.min(nextTime + this.#stepBackMs(nextTime), this.#now() + pauseMs), task.signal)
    }
  }

  /**
   * After a failed run, this process delays its next attempt, so that another process gets the lease first. The delay
   * is short enough that this process can still start the run if no other process does.
   */
  #stepBackMs(time: number): number {
    if (this.#failuresInARow === 0 || time === Number.POSITIVE_INFINITY) return 0
    const { next, maxLateMs } = this.#job
    const maxMs = Math.min(next(time) - time, Math.max(maxLateMs, ON_TIME_MS), 120_000) / 2
    return backoffMs(this.#failuresInARow, { minMs: 1_000, maxMs })
  }

  async #checkClock(): Promise<void> {
    const { calendar, reports, addedMs } = this.#job
    const { timeline } = this.#host.context
    await this.#measure()
    const skewMs = calendar.skewMs()
    if (skewMs !== 0) reports.clockSkew(skewMs)
    this.#rules = { ...this.#job, upSinceMs: this.#now() - Math.floor(timeline.now() - addedMs) }
  }

  /** Starts a run if one is due. Returns true if nothing is left to do before the next scheduled time. */
  async #check(): Promise<boolean> {
    const { reports, next, leaseOptions } = this.#job
    if (this.#unrecorded !== undefined && !(await this.#recordLate(this.#unrecorded))) return false
    // Read the register first, and acquire the lease only if there is something to do. Suppose that a job runs every
    // second, and this process's clock is a second slow. This process then wakes up for a run that is already done,
    // just when the other processes want to start the next run. If it acquired the lease, it would block them.
    const { stored, exists } = await this.#read()
    const { progress } = stored
    const afterMs = dueAfter(progress, this.#rules)
    const decision = decide(progress, this.#now(), this.#rules)
    if (decision.is === 'too-late') reports.skippedBetween(next, afterMs, decision.time, this.#missedBecause)
    // A new or changed job must write its next time to the register, even if no run is due. If all processes are down
    // at that time, a process that starts later can then see the missed run and start it.
    this.#isAnnounced ||= exists && (progress.next === undefined || progress.next === next(afterMs))
    if (exists && this.#isAnnounced && (decision.is === 'wait' || decision.is === 'too-late')) return true

    const signal = this.#shutdown.signal
    const lease = (await this.#host.client.tryAcquire(this.#task.key, {
      ...leaseOptions,
      signal,
    })) as LeaseHandle | null
    // If another process holds the lease, check again soon. That process may die before the run is complete.
    if (lease === null) return false
    const runsBefore = this.#runs
    try {
      return !lease.signal.aborted && (await this.#advance(lease, stored, !exists || !this.#isAnnounced))
    } finally {
      await (this.#runs > runsBefore ? lease.release() : lease.releaseUnused())
      this.#task.mayFinish = false
    }
  }

  /** Stores the end of a run after an outage, unless a later run has started. Returns false after a competing write. */
  async #recordLate(ended: Progress): Promise<boolean> {
    const { progress, version } = (await this.#read()).stored
    if (mayRecordLate(progress, ended) && !(await this.#job.register.write(ended, version, () => false))) return false
    this.#unrecorded = undefined
    return true
  }

  async #read(): Promise<{ stored: Stored; exists: boolean }> {
    const version = await this.#job.register.read()
    const nowMs = this.#now()
    const found = parseProgress(version.value)
    const aheadMs = (found?.last ?? nowMs) - nowMs
    if (aheadMs > AHEAD_MS_NORMAL) this.#job.reports.recordFromFuture(aheadMs)
    const exists = found !== undefined && aheadMs <= AHEAD_MS_MAX
    const progress = exists ? found : { last: Math.min(this.#knownLast ?? this.#rules.upSinceMs, nowMs) }
    this.#knownLast = progress.last
    return { stored: { progress, version }, exists }
  }

  /**
   * Takes the next steps under the lease. Returns true if nothing is left to do before the next scheduled time.
   *
   * `stored` was read before the lease was granted, so another process may have changed the register since. A write
   * fails in that case. Each step therefore writes the register first, and acts only if the write succeeds.
   */
  async #advance(lease: LeaseHandle, stored: Stored, mustAnnounce: boolean): Promise<boolean> {
    const { reports } = this.#job
    const { progress } = stored
    const decision = decide(progress, this.#now(), this.#rules)
    let written: Stored | undefined
    switch (decision.is) {
      case 'start':
      case 'restart':
        return this.#start(lease, decision.run, stored, decision.is === 'restart')
      case 'record-crash':
        written = await this.#write(lease, { ...progress, run: { ...decision.run, outcome: 'interrupted' } }, stored)
        if (written !== undefined) reports.interrupted(decision.run.time, decision.run.holder, 'crash')
        break
      case 'give-up': {
        const { unfinished: _, run, ...rest } = progress
        written = await this.#write(lease, run ? { ...rest, run: { ...run, outcome: 'given-up' } } : rest, stored)
        if (written !== undefined) reports.givenUp(decision.run.time, decision.run.starts)
        break
      }
      default:
        return !mustAnnounce || this.#announce(lease, stored)
    }
    return written !== undefined && !lease.signal.aborted && this.#advance(lease, written, mustAnnounce)
  }

  /**
   * Writes the next time of this process's schedule to the register. After a change of the schedule, the register still
   * holds the time of the old schedule's next run. If that old run was already due before this process came up, the run
   * is reported as skipped.
   */
  async #announce(lease: Lease, stored: Stored): Promise<boolean> {
    const { progress } = stored
    const rules = this.#rules
    if ((await this.#write(lease, withNext(progress, dueAfter(progress, rules), rules), stored)) === undefined)
      return false
    this.#isAnnounced = true
    const { next } = progress
    if (next !== undefined && next < rules.upSinceMs && isForeign(progress, rules))
      this.#job.reports.skipped(next, 'too-late')
    return true
  }

  /** Records the start, runs the job, and records the end. Returns true if nothing else is due. */
  async #start(lease: LeaseHandle, run: Run, before: Stored, isRestart: boolean): Promise<boolean> {
    const { restartInterrupted, finishOnShutdown, next, reports } = this.#job
    const { holder } = this.#host.context
    const afterMs = dueAfter(before.progress, this.#rules)
    const last = Math.max(before.progress.last, run.time)
    const record: RunRecord = { time: run.time, startedAt: this.#now(), holder, token: lease.token }
    const unfinished = restartInterrupted && { unfinished: run }
    const progress = withNext({ last, run: record, ...unfinished }, Math.max(last, afterMs), this.#rules)
    const reportLostRun = () => restartInterrupted || reports.skippedBetween(next, afterMs, run.time, 'store-failed')
    this.#task.mayFinish = finishOnShutdown && !this.#task.stopped
    let started: Stored | undefined
    try {
      started = await this.#write(lease, progress, before)
    } catch (error) {
      if (error instanceof StoreError && error.outcome === 'unknown') reportLostRun()
      throw error
    }
    if (started === undefined) return false
    if (!lease.held) {
      reportLostRun()
      return false
    }
    if (!isRestart) reports.skippedBetween(next, afterMs, run.time - 1, this.#missedBecause)

    // The mark is stored as the run's end, so that processes of every version leave the run alone after a crash.
    let marked: Promise<Stored | undefined> | undefined
    const storeMark = (durationMs: number): void => {
      const { unfinished: _, ...done } = { ...progress, run: { ...record, durationMs, outcome: 'ok' as const } }
      marked ??= this.#write(lease, done, started).catch(() => undefined)
    }
    const { outcome, durationMs, passed = last } = await this.#work(lease, run.time, Math.max(last, afterMs), storeMark)
    const isShutdown = this.#task.stopped && lease.held
    if (outcome === 'interrupted') reports.interrupted(run.time, holder, isShutdown ? 'shutdown' : 'lease-ended')
    const toRestart = restartInterrupted &&
      outcome === 'interrupted' && { unfinished: { time: run.time, starts: run.starts - Number(isShutdown) } }
    const ended = { last: passed, run: { ...record, durationMs, outcome }, ...toRestart }
    // This write is safe even if the lease is lost, because it fails if another process has written the register in the
    // meantime.
    this.#unrecorded = withNext(ended, Math.max(passed, afterMs), this.#rules)
    const written = await this.#write(lease, this.#unrecorded, (await marked) ?? started)
    if (written !== undefined) this.#unrecorded = undefined
    // An interrupted run is restarted before any newer run starts, so a newer run may still be due after a restart.
    // Returning false makes the loop check again.
    return written !== undefined && !toRestart && !isRestart && lease.signal.aborted === false
  }

  /** Calls the job's function. Scheduled times that pass while it runs are skipped; `passed` is the latest of them. */
  async #work(
    lease: LeaseHandle,
    time: number,
    afterMs: number,
    storeMark: (durationMs: number) => void,
  ): Promise<{ outcome: RunOutcome; durationMs: number; passed: number | undefined }> {
    const { next, reports, restartInterrupted, work } = this.#job
    const { timeline } = this.#host.context
    const fromMs = Math.max(afterMs, this.#now())
    const startedMs = timeline.now()
    let passed: number | undefined
    const skipPassedTimes = (): void => {
      if (!lease.held) return
      passed = latestTime(next, passed ?? fromMs, this.#now()) ?? passed
      if (passed !== undefined) reports.skippedBetween(next, afterMs, passed, 'still-running')
    }
    const ended = new AbortController()
    const watchTimes = async (): Promise<void> => {
      while (!ended.signal.aborted && lease.held) {
        await this.#sleepUntil(next(passed ?? fromMs), ended.signal)
        if (!ended.signal.aborted) skipPassedTimes()
      }
    }
    // If the schedule's `nextRun` throws here, the error can be ignored: `nextRun` is called again after the run, and
    // its error is reported then.
    watchTimes().catch(() => {})

    this.#runs++
    let isDone = false
    const markDone = (): void => {
      isDone = true
      if (!ended.signal.aborted) storeMark(Math.round(timeline.now() - startedMs))
    }
    const run = Object.assign(lease, { scheduledFor: new Date(time), markDone })
    const failure = await this.#task.runWork(lease, () => work(run))
    ended.abort()
    skipPassedTimes()
    const { aborted, reason } = lease.signal
    const hasReleased = reason instanceof LeaseLostError && reason.reason === 'released'
    const isCutOff = aborted && !isDone && (restartInterrupted || (failure === undefined && !hasReleased))
    const hasFailed = failure !== undefined || (isCutOff && !lease.held)
    this.#failuresInARow = hasFailed ? this.#failuresInARow + 1 : 0
    if (failure !== undefined) this.#task.reportFailure(failure.cause)
    const outcome = isCutOff ? 'interrupted' : failure === undefined ? 'ok' : 'failed'
    return { outcome, durationMs: Math.round(timeline.now() - startedMs), passed }
  }

  /**
   * Writes the register. A failed request is retried for one ttl at most. The retries end earlier if the lease's signal
   * aborts or the task is stopped.
   */
  async #write(lease: Lease, progress: Progress, previous: Stored): Promise<Stored | undefined> {
    const { timeline } = this.#host.context
    const untilMs = timeline.now() + this.#job.ttlMs
    const mayRetry = () => !lease.signal.aborted && !this.#task.stopped && timeline.now() < untilMs
    const version = await this.#job.register.write(progress, previous.version, mayRetry)
    if (version === undefined) return undefined
    this.#knownLast = progress.last
    return { progress, version }
  }

  /** Sleeps until a time of day. Returns early if the clock is set far back, because the next time then changes. */
  async #sleepUntil(time: number, signal: AbortSignal): Promise<void> {
    const earliestMs = this.#now() - AHEAD_MS_MAX
    for (let nowMs = this.#now(); nowMs < time && nowMs > earliestMs && !signal.aborted; nowMs = this.#now()) {
      await sleep(this.#host.context.alarms, Math.min(time - nowMs, CLOCK_CHECK_MS), { signal })
      // The warning about the clocks asks for a correction, which only a new reading can show.
      if (!signal.aborted && this.#job.calendar.skewMs() !== 0) void this.#measure()
    }
  }

  #measure(): Promise<void> {
    return this.#job.calendar.measure(this.#host.context.prefix + this.#task.key, this.#job.callTimes)
  }

  #now(): number {
    return this.#job.calendar.now()
  }
}
