// The runs of one job in one process: each records its start, calls the job's function, and records its end.
import type { LeaseHandle } from '../../client/lease-handle.js'
import { LeaseLostError, StoreError } from '../../core/errors.js'
import { summarizeError } from '../health/stored-text.js'
import type { BackgroundTask, TaskHost, WorkFailure } from '../task.js'
import { predictRestart, type RunDecision } from './decide.js'
import type { Permit } from './each/permits.js'
import { type Job, sleepUntil } from './job.js'
import type { JobRecords, JobSnapshot } from './job-records.js'
import { INTERRUPT_REASONS, type SkipCause } from './job-reporter.js'
import { type PlannedAttempt, planNextAttempt } from './next-attempt.js'
import { handledUntilMs, mayRecordLateOutcome, type PendingRun, type ProgressRecord } from './progress.js'
import { defersScheduledRuns, type SchedulingRules } from './rules.js'
import {
  type ClassifiedOutcome,
  classifyOutcome,
  progressAtEnd,
  progressAtMarkDone,
  progressAtStart,
  type RunEnding,
  type RunStart,
  withNextAttempt,
} from './run-progress.js'
import { latestTimeBetween } from './times.js'

/** What a call of the job's function has led to. */
interface WorkResult extends Pick<RunEnding, 'durationMs' | 'passed'>, ClassifiedOutcome {
  readonly failure: WorkFailure | undefined
}

/** The leases under which a run starts. `permit` is set for an entry of a set with a limit. */
export interface RunLeases {
  readonly lease: LeaseHandle
  readonly permit?: Permit | undefined
}

export class JobRunner {
  /** How often this process has called the job's function. */
  startedCount = 0
  /** The failures of this process's own runs. A series of attempts counts once. */
  failuresInARow = 0
  /** When the job's function last ended, on the client's timeline. */
  lastEndedAtMs = Number.NEGATIVE_INFINITY
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  readonly #records: JobRecords
  /** The progress after the latest run, until it is stored. */
  #unrecorded: ProgressRecord | undefined

  constructor(host: TaskHost, task: BackgroundTask, job: Job, records: JobRecords) {
    this.#host = host
    this.#task = task
    this.#job = job
    this.#records = records
  }

  get hasUnrecordedRun(): boolean {
    return this.#unrecorded !== undefined
  }

  /** Stores the end of a run after an outage, unless a later run has started. Returns false after a competing write. */
  async flushUnrecordedRun(rules: SchedulingRules): Promise<boolean> {
    const ended = this.#unrecorded
    if (ended === undefined) return true
    const stored = await this.#records.read(rules)
    if (mayRecordLateOutcome(stored.progress, ended) && !(await this.#records.write(undefined, ended, stored)))
      return false
    this.#unrecorded = undefined
    return true
  }

  /** Records the start, runs the job, and records the end. The result is that of the check. */
  async executeRun(
    holding: RunLeases,
    { is, run }: RunDecision,
    before: JobSnapshot,
    rules: SchedulingRules,
    missedBecause: SkipCause,
  ): Promise<'settled' | 'check-again'> {
    const { lease, permit } = holding
    const { restartInterrupted, finishOnShutdown, reporter: reports, scheduleClock: calendar } = this.#job
    const { holder } = this.#host.context
    const start: RunStart = {
      run,
      previousProgress: before.progress,
      startedAt: calendar.now(),
      holder,
      token: lease.token,
    }
    const isFirstStart = is === 'start'
    this.#task.finishOnShutdownLease = finishOnShutdown && !this.#task.stopped ? lease : undefined

    const started = await this.#recordStart(lease, start, before, rules)
    if (started === undefined) return 'check-again'
    if (run.requested && isFirstStart) {
      // The request is removed after the start is recorded, so that a crash cannot lose it unnoticed.
      if (!(await this.#records.removeRunRequest(lease, run.time))) return 'check-again'
    } else if (await this.#records.isPaused()) {
      // The pause came after the decision to run, so the start is taken back.
      await this.#records.write(lease, before.progress, started)
      return 'check-again'
    }
    if (!lease.held || permit?.isLost) {
      this.#reportLost(start, rules)
      return 'check-again'
    }
    if (!run.requested && isFirstStart)
      reports.reportSkippedBetween(rules.next, handledUntilMs(before.progress, rules), run.time - 1, missedBecause)
    const previous = before.progress.run
    if (previous?.nextAttemptAt !== undefined && previous.time !== run.time)
      reports.reportAttemptDropped(previous, run.requested ? 'other-run' : 'next-time')

    const { outcome } = await this.#runToEnd(holding, start, started, withFallback(rules, started.progress))
    const needsRestart = restartInterrupted && outcome === 'interrupted'
    // Another run may be due after a restart or a further attempt, and if an operator has requested a run.
    const mayHaveMore = needsRestart || !isFirstStart || before.control.requestedAt !== undefined
    return mayHaveMore || this.hasUnrecordedRun || lease.signal.aborted ? 'check-again' : 'settled'
  }

  /** Returns undefined if another process has written since `before`. */
  async #recordStart(
    lease: LeaseHandle,
    start: RunStart,
    before: JobSnapshot,
    rules: SchedulingRules,
  ): Promise<JobSnapshot | undefined> {
    try {
      return await this.#records.write(lease, progressAtStart(start, rules), before)
    } catch (error) {
      if (error instanceof StoreError && error.outcome === 'unknown') this.#reportLost(start, rules)
      throw error
    }
  }

  /** Reports a scheduled time whose start may be recorded, although the job's function is never called for it. */
  #reportLost({ run, previousProgress: before }: RunStart, rules: SchedulingRules): void {
    if (rules.restartInterrupted || run.requested) return
    this.#job.reporter.reportSkippedBetween(rules.next, handledUntilMs(before, rules), run.time, 'store-failed')
  }

  /** Runs the job, and records its mark and its end. */
  async #runToEnd(
    { lease, permit }: RunLeases,
    start: RunStart,
    started: JobSnapshot,
    rules: SchedulingRules,
  ): Promise<RunEnding> {
    const { run, previousProgress: before } = start
    let marked: Promise<JobSnapshot | undefined> | undefined
    const storeMark = (durationMs: number): void => {
      marked ??= this.#records
        .write(lease, progressAtMarkDone(start, durationMs, rules), started)
        .catch(() => undefined)
    }
    const result = await this.#work(
      lease,
      run,
      Math.max(started.progress.last, handledUntilMs(before, rules)),
      storeMark,
    )
    // The limit counts working runs, so the next run need not wait for this run's record.
    permit?.passOn()
    const isShutdown = result.outcome === 'interrupted' && this.#task.stopped && lease.held
    const ending: RunEnding = { ...result, isShutdown, error: this.#errorOf(lease, result, isShutdown) }
    const ended = progressAtEnd(start, ending, rules)
    // A requested run can start during a pause. `ended.next` can then be a past time, which the pause skips.
    const nextMs = started.control.pausedAt === undefined ? ended.next : rules.next(start.startedAt)
    const plan = result.mayBeRetried
      ? planNextAttempt(this.#host, this.#job, start, result.failure?.cause, nextMs)
      : undefined
    const writing = this.#recordEnd(lease, withNextAttempt(ended, plan?.atMs), started, marked)
    // The report does not wait for the store, which may be down. A listener that requests a retry does.
    const { outcomeWrites } = this.#host
    outcomeWrites.set(this.#job.name, writing)
    if (result.failure !== undefined) this.#reportFailure(run, ending, result.failure, plan)
    if (ending.outcome === 'interrupted') this.#reportInterrupted(start, ending, ended, rules)
    await writing.finally(() => outcomeWrites.delete(this.#job.name))
    return ending
  }

  #reportFailure(
    run: PendingRun,
    { outcome }: RunEnding,
    { cause }: WorkFailure,
    plan: PlannedAttempt | undefined,
  ): void {
    const { reporter: reports } = this.#job
    const report = (retryInMs: number | undefined, nextStep?: string): void =>
      this.#task.reportWorkFailure(cause, retryInMs, nextStep, reports.runEventFields(run.time))
    if (plan !== undefined) {
      // A repeated warning is printed up to a minute later, so it gives a time and no delay.
      const planned = `Attempt ${(run.attempt ?? 1) + 1} is planned for ${new Date(plan.atMs).toJSON()}`
      report(plan.delayMs, `${planned}. Fix the cause if it lasts`)
    } else if (outcome === 'interrupted') report(0)
    else report(undefined, `You can ${reports.repeatAdvice(run.time)}. Fix the cause first`)
  }

  #reportInterrupted(
    { run, holder }: RunStart,
    { isShutdown }: RunEnding,
    progress: ProgressRecord,
    rules: SchedulingRules,
  ): void {
    const { reporter: reports, scheduleClock: calendar, entry } = this.#job
    const restart = entry?.isRemoved ? 'no' : predictRestart(run.time, { progress, rules, nowMs: calendar.now() })
    reports.reportInterrupted(run.time, holder, isShutdown ? 'shutdown' : 'lease-ended', restart)
  }

  /** This write is safe even if the lease is lost, because it fails if another process has written in the meantime. */
  async #recordEnd(
    lease: LeaseHandle,
    ended: ProgressRecord,
    started: JobSnapshot,
    marked: Promise<JobSnapshot | undefined> | undefined,
  ): Promise<void> {
    this.#unrecorded = ended
    const written = await this.#records.write(lease, ended, (await marked) ?? started)
    if (written !== undefined) this.#unrecorded = undefined
  }

  /** Calls the job's function. Scheduled times that pass while it runs are skipped, unless they wait for it. */
  async #work(
    lease: LeaseHandle,
    run: PendingRun,
    afterMs: number,
    storeMark: (durationMs: number) => void,
  ): Promise<WorkResult> {
    const { next, reporter: reports, restartInterrupted, scheduleClock: calendar, work, entry } = this.#job
    const { timeline } = this.#host.context
    const fromMs = Math.max(afterMs, calendar.now())
    const startedMs = timeline.now()
    let passed: number | undefined
    // After an edit or a removal, the times of `next` are not scheduled any more.
    const skipsTimes = (): boolean =>
      lease.held && !defersScheduledRuns(run) && !entry?.pendingEdit && !entry?.isRemoved
    const skipPassedTimes = (): void => {
      if (!skipsTimes()) return
      passed = latestTimeBetween(next, passed ?? fromMs, calendar.now()) ?? passed
      if (passed !== undefined) reports.reportSkippedBetween(next, afterMs, passed, 'still-running')
    }
    const ended = new AbortController()
    const watchTimes = async (): Promise<void> => {
      while (!ended.signal.aborted && skipsTimes()) {
        await sleepUntil(this.#host.context, this.#job, next(passed ?? fromMs), ended.signal)
        if (!ended.signal.aborted) skipPassedTimes()
      }
    }
    // If the schedule's `nextRun` throws here, the error can be ignored: `nextRun` is called again after the run, and
    // its error is reported then.
    watchTimes().catch(() => {})

    this.startedCount++
    let isDone = false
    const markDone = (): void => {
      isDone = true
      if (!ended.signal.aborted) storeMark(Math.round(timeline.now() - startedMs))
    }
    const current = Object.assign(lease, { scheduledFor: new Date(run.time), attempt: run.attempt ?? 1, markDone })
    const failure = await this.#task.runWork(lease, () => work(current))
    ended.abort()
    try {
      skipPassedTimes()
    } catch {
      // `nextRun` has thrown, as above.
    }
    const { aborted, reason } = lease.signal
    const hasReleased = reason instanceof LeaseLostError && reason.reason === 'released'
    const hasThrown = failure !== undefined
    const { outcome, mayBeRetried } = classifyOutcome({ hasThrown, isDone, aborted, hasReleased }, restartInterrupted)
    const hasFailed = hasThrown || (outcome === 'interrupted' && !lease.held)
    const isCounted = run.attempt !== undefined && this.failuresInARow > 0
    this.failuresInARow = hasFailed ? this.failuresInARow + Number(!isCounted) : 0
    this.lastEndedAtMs = timeline.now()
    return { outcome, failure, mayBeRetried, durationMs: Math.round(this.lastEndedAtMs - startedMs), passed }
  }

  /** The stored reason why a run did not succeed. */
  #errorOf(lease: LeaseHandle, { outcome, failure }: WorkResult, isShutdown: boolean): string | undefined {
    if (outcome === 'ok') return undefined
    if (isShutdown) return INTERRUPT_REASONS.shutdown[0]
    if (failure === undefined) return summarizeError(lease.signal.reason)
    return this.#host.recordErrors ? summarizeError(failure.cause) : undefined
  }
}

/** The end of a run is recorded even if the schedule's `nextRun` throws. The next time of the run's start then stays. */
function withFallback(rules: SchedulingRules, { next = Number.POSITIVE_INFINITY }: ProgressRecord): SchedulingRules {
  const nextOrFallback = (afterMs: number): number => {
    try {
      return rules.next(afterMs)
    } catch {
      return next
    }
  }
  return { ...rules, next: nextOrFallback }
}
