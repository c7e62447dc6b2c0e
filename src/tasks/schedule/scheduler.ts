// The loop of one scheduled job in one process. The job's lease decides which process runs it. The job's register
// records each scheduled time before its run starts, so that no process starts that time again.

import type { Lease } from '../../client/lease.js'
import type { LeaseHandle } from '../../client/lease-handle.js'
import type { LeaseOptions } from '../../client/options.js'
import { backoffMs } from '../../core/backoff.js'
import { StoreError } from '../../core/errors.js'
import type { SkipReason } from '../../core/events.js'
import { sleep } from '../../core/sleep.js'
import { Backoff } from '../backoff.js'
import type { CasRegister, RegisterVersion } from '../cas-register.js'
import type { BackgroundTask, TaskHost } from '../task.js'
import { AHEAD_MS_MAX, decide, type Progress, parseProgress, type Rules, type Run } from './progress.js'
import { latestTime, timesBetween } from './times.js'

export interface Job extends Rules {
  readonly leaseOptions: LeaseOptions
  readonly ttlMs: number
  readonly register: CasRegister
  work(lease: Lease, scheduledFor: Date): unknown
}

/** The pause between checks while a run is due and another process holds the lease. */
const RECHECK_BACKOFF = { minMs: 250, maxMs: 5_000 }
/** Timers stop during a suspension and ignore clock changes, so the wall clock is read at this interval. */
const CLOCK_CHECK_MS = 30_000
const SKIP_EVENTS_MAX = 100

export function timeOfDay({ context: { timeline } }: TaskHost): number {
  timeline.now() // updates wallMs
  return Math.floor(timeline.wallMs)
}

export class Scheduler {
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  /** The latest `Progress.last` that this process has seen. It is used if the register is missing. */
  #knownLast: number
  /** Skipped times up to this one have been reported. */
  #reportedUntil = Number.NEGATIVE_INFINITY
  /** The reason for the next `run-skipped` events. */
  #missedBecause: SkipReason = 'too-late'
  /** Counts the calls of the job's function. `minHoldMs` applies only to a lease under which the function ran. */
  #runs = 0

  constructor(host: TaskHost, task: BackgroundTask, job: Job) {
    this.#host = host
    this.#task = task
    this.#job = job
    this.#knownLast = job.upSinceMs
  }

  async run(): Promise<void> {
    const task = this.#task
    const backoff = new Backoff()
    let rechecks = 0
    while (!task.stopped) {
      const nextTime = this.#job.next(this.#now())
      let pauseMs = Number.POSITIVE_INFINITY
      try {
        if (await this.#check()) {
          if (nextTime === Number.POSITIVE_INFINITY) return
          rechecks = 0
          this.#missedBecause = 'too-late'
        } else pauseMs = Math.min(backoffMs(++rechecks, RECHECK_BACKOFF), this.#job.ttlMs / 4)
        backoff.reset()
      } catch (cause) {
        if (task.stopped) return
        pauseMs = Math.min(backoff.next(), Math.max(0, nextTime - this.#now()))
        this.#missedBecause = 'store-failed'
        task.reportFailure(cause, pauseMs)
      }
      await this.#sleepUntil(Math.min(nextTime, this.#now() + pauseMs))
    }
  }

  /** Starts a run if one is due. Returns true if nothing is left to do before the next scheduled time. */
  async #check(): Promise<boolean> {
    // Read before acquiring. Otherwise a process with a slow clock could hold the lease when the next run is due.
    const before = await this.#read()
    if (before.exists && before.run === undefined) return true
    const { key, signal } = this.#task
    const lease = await this.#host.client.tryAcquire(key, { ...this.#job.leaseOptions, signal })
    if (lease === null) return false // The holder may die before it starts the run.
    const runsBefore = this.#runs
    try {
      const { version, progress, exists, run } = await this.#read()
      if (lease.signal.aborted) return false
      if (run !== undefined) return await this.#start(lease, run, progress, version)
      // A new job records its start time, so that a first run that is missed during downtime is caught up.
      return exists || (await this.#write(lease, progress, version)) !== undefined
    } finally {
      await (this.#runs > runsBefore ? lease.release() : (lease as LeaseHandle).releaseUnused())
    }
  }

  /** Reads the register, and finds the run that is due. */
  async #read(): Promise<{ version: RegisterVersion; progress: Progress; exists: boolean; run: Run | undefined }> {
    const version = await this.#job.register.read()
    const nowMs = this.#now()
    const stored = parseProgress(version.value, nowMs)
    const progress = stored ?? { last: Math.min(this.#knownLast, nowMs) }
    this.#knownLast = progress.last
    const decision = decide(progress, nowMs, this.#job)
    if (decision.is === 'too-late') this.#reportSkipped(progress.last, decision.time, this.#missedBecause)
    return { version, progress, exists: stored !== undefined, run: decision.is === 'start' ? decision.run : undefined }
  }

  /** Records the run, runs it, and records its end. Returns true if nothing else is due, as `#check` does. */
  async #start(lease: Lease, run: Run, progress: Progress, version: RegisterVersion): Promise<boolean> {
    const { restartInterrupted, next, work } = this.#job
    const last = Math.max(progress.last, run.time)
    const reportLostRun = () => restartInterrupted || this.#reportSkipped(progress.last, run.time, 'store-failed')
    let started: RegisterVersion | undefined
    try {
      started = await this.#write(lease, restartInterrupted ? { last, unfinished: run } : { last }, version)
    } catch (error) {
      if (error instanceof StoreError && error.outcome === 'unknown') reportLostRun()
      throw error
    }
    if (started === undefined) return false
    if (!lease.held) {
      reportLostRun()
      return false
    }
    this.#reportSkipped(progress.last, run.time - 1, this.#missedBecause)

    this.#runs++
    const startedMs = this.#now()
    const failure = await this.#task.runWork(lease, () => work(lease, new Date(run.time)))
    const mustRestart = restartInterrupted && lease.signal.aborted
    if (failure !== undefined) this.#task.reportFailure(failure.cause)
    if (mustRestart || !lease.held) return false

    const passed = latestTime(next, Math.max(last, startedMs), this.#now())
    if (passed === undefined && !restartInterrupted) return true
    if ((await this.#write(lease, { last: passed ?? last }, started)) === undefined) return false
    if (passed !== undefined) this.#reportSkipped(last, passed, 'still-running')
    return run.starts === 1 // After a restarted run, an earlier scheduled time may be due.
  }

  /** Writes the register. Failed requests are repeated for one ttl at most, and only while the lease is held. */
  async #write(lease: Lease, progress: Progress, previous: RegisterVersion): Promise<RegisterVersion | undefined> {
    const { timeline } = this.#host.context
    const untilMs = timeline.now() + this.#job.ttlMs
    const written = await this.#job.register.write(
      progress,
      previous,
      () => !lease.signal.aborted && timeline.now() < untilMs,
    )
    if (written !== undefined) this.#knownLast = progress.last
    return written
  }

  #reportSkipped(afterMs: number, untilMs: number, because: SkipReason): void {
    const times = timesBetween(this.#job.next, Math.max(afterMs, this.#reportedUntil), untilMs, SKIP_EVENTS_MAX)
    this.#reportedUntil = untilMs
    for (const time of times) {
      this.#host.context.events.emit({
        type: 'run-skipped',
        key: this.#task.key,
        scheduledFor: new Date(time),
        because,
      })
    }
  }

  /** Sleeps until a time of day. Returns early if the clock is set far back, because the next time then changes. */
  async #sleepUntil(time: number): Promise<void> {
    const earliestMs = this.#now() - AHEAD_MS_MAX
    for (let nowMs = this.#now(); nowMs < time && nowMs > earliestMs && !this.#task.stopped; nowMs = this.#now()) {
      await sleep(this.#host.context.alarms, Math.min(time - nowMs, CLOCK_CHECK_MS), { signal: this.#task.signal })
    }
  }

  #now(): number {
    return timeOfDay(this.#host)
  }
}
