// The runs of one job in one process: each records its start, calls the job's function, and records its end.
import type { RunOutcome } from '../../client/inspect.js'
import type { LeaseHandle } from '../../client/lease-handle.js'
import { LeaseLostError, StoreError } from '../../core/errors.js'
import type { SkipReason } from '../../core/events.js'
import { errorSummary } from '../health/stored-text.js'
import type { BackgroundTask, Failure, TaskHost } from '../task.js'
import { pastWith } from './history.js'
import { type Job, sleepUntil } from './job.js'
import { dueAfter, mayRecordLate, type Progress, type Rules, type Run, type RunRecord, withNext } from './progress.js'
import type { JobRecords, Stored } from './records.js'
import { INTERRUPT_REASONS } from './reports.js'
import { latestTime } from './times.js'

const RERUN = 'Fix the cause and repeat the run with `holdfast run-now NAME --retry`'

interface Ended {
  readonly outcome: RunOutcome
  readonly failure: Failure | undefined
  readonly durationMs: number
  /** The latest scheduled time that was skipped because it passed during the run. */
  readonly passed: number | undefined
}

export class Runs {
  /** How often this process has called the job's function. */
  count = 0
  /** The failures of this process's own runs. */
  failuresInARow = 0
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  readonly #records: JobRecords
  /** The progress after the latest run, until it is stored. */
  #unrecorded: Progress | undefined

  constructor(host: TaskHost, task: BackgroundTask, job: Job, records: JobRecords) {
    this.#host = host
    this.#task = task
    this.#job = job
    this.#records = records
  }

  get hasUnrecorded(): boolean {
    return this.#unrecorded !== undefined
  }

  /** Stores the end of a run after an outage, unless a later run has started. Returns false after a competing write. */
  async recordLate(rules: Rules): Promise<boolean> {
    const ended = this.#unrecorded
    if (ended === undefined) return true
    const stored = await this.#records.read(rules)
    if (mayRecordLate(stored.progress, ended) && !(await this.#records.write(undefined, ended, stored))) return false
    this.#unrecorded = undefined
    return true
  }

  /** Records the start, runs the job, and records the end. Returns true if nothing else is due. */
  async start(
    lease: LeaseHandle,
    { is, run }: { readonly is: 'start' | 'restart'; readonly run: Run },
    before: Stored,
    rules: Rules,
    missedBecause: SkipReason,
  ): Promise<boolean> {
    const { restartInterrupted, finishOnShutdown, next, reports, calendar } = this.#job
    const { holder } = this.#host.context
    const afterMs = dueAfter(before.progress, rules)
    // A requested run stands beside the schedule: it neither takes the place of a scheduled time nor skips one.
    const requested = run.requested && { requested: run.requested, ...(run.retry && { retry: run.retry }) }
    const last = requested ? before.progress.last : Math.max(before.progress.last, run.time)
    const past = before.progress.run && { past: pastWith(before.progress) }
    const record: RunRecord = { time: run.time, startedAt: calendar.now(), holder, token: lease.token, ...requested }
    // A restart that a pause holds back keeps its place while a requested run goes ahead.
    const { unfinished: earlier } = before.progress
    const heldBack = restartInterrupted && earlier && earlier.time !== run.time && { unfinished: earlier }
    const unfinished = heldBack || (restartInterrupted && { unfinished: run })
    const progress = withNext({ last, run: record, ...past, ...unfinished }, Math.max(last, afterMs), rules)
    const reportLostRun = () =>
      restartInterrupted || requested || reports.skippedBetween(next, afterMs, run.time, 'store-failed')
    this.#task.mayFinish = finishOnShutdown && !this.#task.stopped ? lease : undefined
    let started: Stored | undefined
    try {
      started = await this.#records.write(lease, progress, before)
    } catch (error) {
      if (error instanceof StoreError && error.outcome === 'unknown') reportLostRun()
      throw error
    }
    if (started === undefined) return false
    // The request is removed after the start is recorded, so that a crash cannot lose it unnoticed.
    if (requested && is === 'start') {
      if (!(await this.#records.takeRequest(lease, run.time))) return false
    } else if (await this.#records.isPaused()) {
      // The pause came after the decision to run, so the start is taken back.
      await this.#records.write(lease, before.progress, started)
      return false
    }
    if (!lease.held) {
      reportLostRun()
      return false
    }
    if (is === 'start' && !requested) reports.skippedBetween(next, afterMs, run.time - 1, missedBecause)

    // The mark is stored as the run's end, so that processes of every version leave the run alone after a crash.
    let marked: Promise<Stored | undefined> | undefined
    const storeMark = (durationMs: number): void => {
      const { unfinished: _, ...done } = { ...progress, run: { ...record, durationMs, outcome: 'ok' as const } }
      marked ??= this.#records.write(lease, { ...done, ...heldBack }, started).catch(() => undefined)
    }
    const result = await this.#work(lease, run, Math.max(last, afterMs), storeMark)
    const { outcome, durationMs, passed = last } = result
    const isShutdown = this.#task.stopped && lease.held
    if (outcome === 'interrupted') reports.interrupted(run.time, holder, isShutdown ? 'shutdown' : 'lease-ended')
    const toRestart = restartInterrupted &&
      outcome === 'interrupted' && { unfinished: { ...run, starts: run.starts - Number(isShutdown) } }
    const error = this.#errorOf(lease, result, isShutdown)
    const kept = this.#job.minHoldMs > durationMs && { kept: true as const }
    const endedRun = { ...record, durationMs, outcome, ...error, ...kept }
    const ended = { last: passed, run: endedRun, ...past, ...toRestart, ...heldBack }
    // This write is safe even if the lease is lost, because it fails if another process has written the register in the
    // meantime.
    this.#unrecorded = withNext(ended, Math.max(passed, afterMs), rules)
    const written = await this.#records.write(lease, this.#unrecorded, (await marked) ?? started)
    if (written !== undefined) this.#unrecorded = undefined
    // Another run may be due after a restart, and if an operator has requested a run. Returning false makes the loop
    // check again.
    const isAlone = is === 'start' && before.control.requestedAt === undefined
    return written !== undefined && !toRestart && isAlone && lease.signal.aborted === false
  }

  /** Calls the job's function. Scheduled times that pass while it runs are skipped, unless the run was requested. */
  async #work(
    lease: LeaseHandle,
    { time, requested }: Run,
    afterMs: number,
    storeMark: (durationMs: number) => void,
  ): Promise<Ended> {
    const { next, reports, restartInterrupted, calendar, work } = this.#job
    const { timeline } = this.#host.context
    const fromMs = Math.max(afterMs, calendar.now())
    const startedMs = timeline.now()
    let passed: number | undefined
    const skipPassedTimes = (): void => {
      if (!lease.held || requested) return
      passed = latestTime(next, passed ?? fromMs, calendar.now()) ?? passed
      if (passed !== undefined) reports.skippedBetween(next, afterMs, passed, 'still-running')
    }
    const ended = new AbortController()
    const watchTimes = async (): Promise<void> => {
      while (!ended.signal.aborted && lease.held && !requested) {
        await sleepUntil(this.#host.context, this.#job, next(passed ?? fromMs), ended.signal)
        if (!ended.signal.aborted) skipPassedTimes()
      }
    }
    // If the schedule's `nextRun` throws here, the error can be ignored: `nextRun` is called again after the run, and
    // its error is reported then.
    watchTimes().catch(() => {})

    this.count++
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
    this.failuresInARow = hasFailed ? this.failuresInARow + 1 : 0
    if (failure !== undefined) this.#task.reportFailure(failure.cause, undefined, RERUN)
    const outcome = isCutOff ? 'interrupted' : failure === undefined ? 'ok' : 'failed'
    return { outcome, failure, durationMs: Math.round(timeline.now() - startedMs), passed }
  }

  /** The stored reason why a run did not succeed. */
  #errorOf(lease: LeaseHandle, { outcome, failure }: Ended, isShutdown: boolean): Partial<RunRecord> {
    if (outcome === 'ok') return {}
    if (outcome === 'interrupted' && isShutdown) return { error: INTERRUPT_REASONS.shutdown[0], shutdown: true }
    if (failure === undefined) return { error: errorSummary(lease.signal.reason) }
    return this.#host.recordErrors ? { error: errorSummary(failure.cause) } : {}
  }
}
