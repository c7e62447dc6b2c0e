// One check of a scheduled job: it reads the job's records, and takes the steps that are due. The job's lease decides
// which process takes them. The job's register is a stored value that all processes share. Each scheduled time is
// recorded there before its run starts, so that no other process starts a run for the same time.

import { awaitRecord } from '../../client/inspect.js'
import type { Lease } from '../../client/lease.js'
import type { LeaseHandle } from '../../client/lease-handle.js'
import { CRASHED } from '../health/records.js'
import type { BackgroundTask, TaskHost } from '../task.js'
import type { Permit } from './each/permits.js'
import type { Job } from './job.js'
import {
  attemptDueAt,
  decide,
  dueAfter,
  isForeign,
  type Progress,
  type Rules,
  type Run,
  withEarlierTimes,
  withNext,
} from './progress.js'
import type { JobRecords, Stored } from './records.js'
import type { SkipCause } from './reports.js'
import { withNextAttempt } from './run-progress.js'
import type { Holding, Runs } from './runs.js'
import type { NextTime } from './times.js'

/** If the next time of another schedule is overdue by this much, no process has that schedule any more. */
const FOREIGN_LATE_MS = 20_000
/** A process releases the lease within this time after the end of its run. */
const RELEASE_MS = 1_000

export class Checks {
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  readonly #records: JobRecords
  readonly #runs: Runs
  readonly #shutdown: AbortSignal
  /**
   * Rebuilt before each check, because the wall clock may have been corrected. `upSinceMs` must follow such a
   * correction, so it is recomputed as the current time minus the time that has elapsed since the `schedule` call.
   */
  #rules!: Rules
  /**
   * True once the register has held the next time of this process's schedule. While the flag is false, this process
   * tries to write that time. The flag is reset only at `#announceAt` and by an edit. Otherwise two processes with
   * different schedules would overwrite each other's next time again and again.
   */
  #isAnnounced = false
  /** When the stored next time counts as abandoned, if it belongs to another schedule. */
  #announceAt = Number.POSITIVE_INFINITY
  /** The reason for the next `run-skipped` events. */
  #missedBecause: SkipCause = 'too-late'
  /** The current check has found a run that cannot start without a permit. */
  #needsPermit = false
  /** Set if the last edit came during a wait for a permit, in which several of these times may have passed. */
  #timesBeforeEdit: NextTime | undefined

  constructor(host: TaskHost, task: BackgroundTask, job: Job, records: JobRecords, runs: Runs, shutdown: AbortSignal) {
    this.#host = host
    this.#task = task
    this.#job = job
    this.#records = records
    this.#runs = runs
    this.#shutdown = shutdown
  }

  /** When another check is due, to replace the next time of another schedule. */
  get announceAt(): number {
    return this.#announceAt > this.#now() ? this.#announceAt : Number.POSITIVE_INFINITY
  }

  /** When this process is to start the planned attempt. Undefined if that attempt already waits for a permit. */
  get attemptDueAt(): number | undefined {
    const { latest } = this.#records
    return latest && !this.#needsPermit ? attemptDueAt(latest.progress, this.#rules, latest.control) : undefined
  }

  /** Whether a run waits for a permit, or an attempt is planned. */
  get hasPendingRun(): boolean {
    const isPlanned = this.#records.latest?.progress.run?.nextAttemptAt !== undefined
    return this.#needsPermit || (isPlanned && this.#job.retryFailed !== undefined)
  }

  /** Takes an entry's edited pattern, and reads the clocks. Call it before each check. */
  async prepare(): Promise<void> {
    const job = this.#job
    const { calendar, reports, callTimes, entry } = job
    const { prefix, timeline } = this.#host.context
    await calendar.measure(prefix + this.#task.key, callTimes)
    const skewMs = calendar.skewMs()
    if (skewMs !== 0) reports.clockSkew(skewMs)
    if (entry?.edit !== undefined) {
      this.#timesBeforeEdit = entry.turn?.wait && this.#rules.next
      Object.assign(job, entry.edit)
      entry.edit = undefined
      this.#isAnnounced = false
    }
    const upSinceMs = this.#now() - Math.floor(timeline.now() - job.addedMs)
    this.#rules = { ...job, upSinceMs, waitingFromMs: entry?.turn?.wait?.fromMs }
  }

  /** Starts a run if one is due. Returns true if nothing is left to do before a scheduled time, an attempt or a permit. */
  async check(): Promise<boolean> {
    const turn = this.#job.entry?.turn
    const permit = turn?.take()
    this.#needsPermit = false
    try {
      const isSettled = await this.#check(permit)
      if (isSettled && !this.#needsPermit) {
        this.#missedBecause = 'too-late'
        turn?.leave()
      }
      return isSettled
    } finally {
      permit?.passOn()
    }
  }

  onFailure(): void {
    this.#missedBecause = 'store-failed'
  }

  recordLate(): Promise<boolean> {
    return this.#runs.recordLate(this.#rules)
  }

  async #check(granted: Permit | undefined): Promise<boolean> {
    const { reports, leaseOptions, entry } = this.#job
    if (!(await this.recordLate())) return false
    if (entry?.isRemoved || this.#joinsUnread()) return true
    // Read the register first, and acquire the lease only if there is something to do. Suppose that a job runs every
    // second, and this process's clock is a second slow. This process then wakes up for a run that is already done,
    // just when the other processes want to start the next run. If it acquired the lease, it would block them.
    let stored = await this.#records.read(this.#rules)
    const { progress, control, isCurrent } = stored
    if (entry !== undefined) this.#keepDueRun(stored)
    const rules = this.#rules
    const afterMs = dueAfter(progress, rules)
    const decision = decide(progress, this.#now(), rules, control)
    // Another process has started the run that this process was waiting to start.
    if (decision.is === 'record-crash' && (entry?.turn?.wait?.time ?? 0) <= progress.last) entry?.turn?.leave()
    if ('time' in decision) reports.skippedBetween(rules.next, afterMs, decision.time, this.#missedBecause)
    // A new or changed job must write its next time to the register, even if no run is due. If all processes are down
    // at that time, a process that starts later can then see the missed run and start it.
    const foreignMs = control.pausedAt === undefined && isForeign(progress, rules) ? progress.next : undefined
    this.#announceAt = (foreignMs ?? Number.POSITIVE_INFINITY) + FOREIGN_LATE_MS
    if (this.#announceAt <= this.#now()) this.#isAnnounced = false
    const hasOwnNext = progress.next === undefined || progress.next === rules.next(afterMs)
    this.#isAnnounced ||= isCurrent && this.#isDescribed(progress) && hasOwnNext
    if (isCurrent && this.#isAnnounced && (decision.is === 'wait' || decision.is === 'too-late')) return true
    const startsRun = decision.is === 'start' || decision.is === 'restart'
    if (startsRun && this.#waitsForPermit(granted, decision)) return true
    // No other step needs the permit, so the next entry gets it.
    if (!startsRun) granted?.passOn()
    const permit = startsRun ? granted : undefined

    const signal = permit?.signalWith(this.#shutdown) ?? this.#shutdown
    const lease = (await this.#host.client.tryAcquire(this.#task.key, {
      ...leaseOptions,
      signal,
    })) as LeaseHandle | null
    // If another process holds the lease, check again soon. That process may die before the run is complete.
    if (lease === null) {
      if (control.requestedAt !== undefined) await this.#endMinHold(progress)
      return false
    }
    const runsBefore = this.#runs.count
    try {
      // The two records are not read atomically, so another process may have served the request meanwhile.
      if (control.requestedAt !== undefined) stored = await this.#records.read(rules)
      const mustAnnounce = !stored.isCurrent || !this.#isAnnounced
      return !lease.signal.aborted && (await this.#advance({ lease, permit }, stored, mustAnnounce))
    } finally {
      // If the job's function did not run, the lease is released at once, regardless of `minHoldMs`.
      await (this.#runs.count > runsBefore ? lease.release() : lease.releaseUnused())
      this.#task.mayFinish = undefined
    }
  }

  #isDescribed({ pattern }: Progress): boolean {
    return pattern === undefined || pattern === this.#job.description.pattern
  }

  /**
   * A run that came due before its entry was edited is still started. The record tells this to a process that has
   * never had the earlier pattern, because it names the first time that has not started.
   */
  #keepDueRun({ progress, control: { pausedAt, resumedAt = 0 } }: Stored): void {
    const rules = this.#rules
    const { next = Number.POSITIVE_INFINITY } = progress
    const wasDue = next <= rules.upSinceMs && pausedAt === undefined && next > resumedAt
    if (!wasDue || (this.#isDescribed(progress) && !isForeign(progress, rules))) return
    const onlyNext = (afterMs: number): number => (afterMs < next ? next : Number.POSITIVE_INFINITY)
    this.#rules = withEarlierTimes(rules, this.#timesBeforeEdit ?? onlyNext)
  }

  /**
   * Joins the queue for a permit if a time is due by the last read. The records are read when the permit arrives. If
   * each due entry also read them here, the first of 1,000 runs would wait half a second behind those reads.
   */
  #joinsUnread(): boolean {
    const { latest } = this.#records
    const turn = this.#job.entry?.turn
    if (turn === undefined || turn.wait !== undefined || latest === undefined) return false
    const decision = decide(latest.progress, this.#now(), this.#rules, latest.control)
    return decision.is === 'start' && !decision.run.requested && this.#waitsForPermit(undefined, decision)
  }

  /** Joins the queue for a permit, if the run needs one and this check has none. */
  #waitsForPermit(permit: Permit | undefined, { is, run }: { readonly is: string; readonly run: Run }): boolean {
    const turn = this.#job.entry?.turn
    if (turn === undefined || permit !== undefined) return false
    turn.join(this.#now(), is === 'start' && !run.requested ? run.time : undefined)
    this.#needsPermit = true
    return true
  }

  /** Frees the key for a requested run, if only the `minHoldMs` of the last run keeps it taken. */
  async #endMinHold({ run }: Progress): Promise<void> {
    if (!run?.kept || this.#now() < run.startedAt + (run.durationMs ?? 0) + RELEASE_MS) return
    const { context, settings } = this.#host
    const key = context.prefix + this.#task.key
    const record = await awaitRecord(context, key, this.#job.callTimes)
    if (record?.token === run.token) context.withdrawals.add(key, record.claim, settings(this.#job.leaseOptions))
  }

  /**
   * Takes the next steps under the lease. Returns true if nothing is left to do before the next scheduled time.
   *
   * `stored` was read before the lease was granted, so another process may have changed the register since. A write
   * fails in that case. Each step therefore writes the register first, and acts only if the write succeeds.
   */
  async #advance(holding: Holding, stored: Stored, mustAnnounce: boolean): Promise<boolean> {
    const { lease, permit } = holding
    const { reports, entry } = this.#job
    const { progress, control } = stored
    const rules = this.#rules
    if (entry?.isRemoved) return true
    const decision = decide(progress, this.#now(), rules, control)
    let written: Stored | undefined
    switch (decision.is) {
      case 'start':
      case 'restart': {
        if (this.#waitsForPermit(permit, decision)) return true
        const hasWaited = (rules.waitingFromMs ?? Number.POSITIVE_INFINITY) < decision.run.time
        const because = hasWaited && this.#missedBecause !== 'store-failed' ? 'no-permit' : this.#missedBecause
        return this.#runs.start(holding, decision, stored, rules, because)
      }
      case 'record-crash': {
        const run = { ...decision.run, outcome: 'interrupted', error: CRASHED } as const
        written = await this.#records.write(lease, { ...progress, run }, stored)
        if (written !== undefined) reports.interrupted(run.time, run.holder, 'crash')
        break
      }
      case 'skip':
        written = await this.#records.write(
          lease,
          withNext({ ...progress, last: decision.time }, decision.time, rules),
          stored,
        )
        break
      case 'drop-request':
        if (await this.#records.takeRequest(lease, decision.requestedAt)) written = await this.#records.read(rules)
        break
      case 'drop-attempt':
        written = await this.#records.write(lease, withNextAttempt(progress, undefined), stored)
        if (written !== undefined) reports.attemptDropped(decision.run, 'next-time')
        break
      case 'give-up': {
        const { unfinished: _, ...rest } = progress
        const run = rest.run?.time === decision.run.time && { run: { ...rest.run, outcome: 'given-up' as const } }
        written = await this.#records.write(lease, { ...rest, ...run }, stored)
        if (written !== undefined) reports.givenUp(decision.run.time, decision.run.starts)
        break
      }
      default:
        // On a slow store, a run can become too late while its lease is acquired.
        if (decision.is === 'too-late')
          reports.skippedBetween(rules.next, dueAfter(progress, rules), decision.time, this.#missedBecause)
        return !mustAnnounce || this.#announce(lease, stored)
    }
    return written !== undefined && !lease.signal.aborted && this.#advance(holding, written, mustAnnounce)
  }

  /**
   * Writes the next time of this process's schedule to the register. After a change of the schedule, the register still
   * holds the time of the old schedule's next run. If that old run was already due before this process came up, the run
   * is reported as skipped, unless it fell into a pause.
   */
  async #announce(lease: Lease, stored: Stored): Promise<boolean> {
    const { progress } = stored
    const rules = this.#rules
    if ((await this.#records.write(lease, withNext(progress, dueAfter(progress, rules), rules), stored)) === undefined)
      return false
    this.#isAnnounced = true
    const { next = Number.POSITIVE_INFINITY } = progress
    const { pausedAt, resumedAt = 0 } = stored.control
    const wasDue = next < rules.upSinceMs && pausedAt === undefined && next > resumedAt
    if (wasDue && isForeign(progress, rules)) this.#job.reports.skipped(next, 'too-late')
    return true
  }

  #now(): number {
    return this.#job.calendar.now()
  }
}
