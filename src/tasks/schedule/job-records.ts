// One process's reads and writes of a job's two records: the progress record and the control record.
import type { Lease } from '../../client/lease.js'
import { sleep } from '../../core/sleep.js'
import type { LeaseRecord } from '../../protocol/contract.js'
import { CasRegister, type RegisterVersion } from '../cas-register.js'
import { isTaskRegister } from '../health/records.js'
import type { BackgroundTask, TaskHost } from '../task.js'
import {
  CONTROL_POLL_MS,
  CONTROL_SUFFIX,
  type ControlRecord,
  DELETION_GRACE_MS,
  encodeControl,
  parseControl,
  rethrowUnlessDenied,
  wasPauseLost,
} from './control.js'
import { encodeProgress } from './history.js'
import type { Job } from './job.js'
import {
  FUTURE_PROGRESS_MS_MAX,
  PROGRESS_SUFFIX,
  type ProgressRecord,
  parseProgress,
  withoutStaleLocalTime,
  withPausedTimesSkipped,
} from './progress.js'
import type { SchedulingRules } from './rules.js'

/** The job's records, and the version of the progress that a write replaces. */
export interface JobSnapshot {
  readonly progress: ProgressRecord
  readonly version: RegisterVersion
  /** False if `progress` has yet to be written: the record is missing, or a pause has ended since its last write. */
  readonly isProgressStored: boolean
  readonly control: ControlRecord
}

/** What a process keeps of the records between checks. The past runs are left out, because they take the most memory. */
interface Latest {
  readonly progress: Omit<ProgressRecord, 'past'>
  /** The version of the progress record. */
  readonly claim: string
  readonly control: ControlRecord
}

/** Stored progress that lies more than this far in the future is reported. */
const AHEAD_MS_NORMAL = 60_000
/** A client with more tasks than this reads their progress only at some of the polls, to limit the load on the store. */
const POLLED_TASKS_MAX = 1_000
/** Polls come early, at a multiple of this time, so that those of many schedules share a batch. */
const POLL_GRID_MS = 250
/** A deletion waits for `ANSWER_MS`, so an entry that was listed this recently still has its records. */
const LIST_TRUSTED_MS = DELETION_GRACE_MS / 2

export class JobRecords {
  markStarted = (): void => {}
  /** Resolves at the first write, or at `markStarted`. */
  readonly started = new Promise<void>((resolve) => {
    this.markStarted = resolve
  })
  /** The records as this process has last read or written them. */
  lastSeen: Latest | undefined
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #job: Job
  readonly #progress: CasRegister
  readonly #control: CasRegister
  /** The version of the control record that the latest `read` returned. */
  #controlClaim: string | undefined
  #polls = 0
  #controlReadMs = Number.NEGATIVE_INFINITY

  constructor(host: TaskHost, task: BackgroundTask, job: Job) {
    this.#host = host
    this.#task = task
    this.#job = job
    this.#progress = new CasRegister(host, job.name + PROGRESS_SUFFIX, job.callTimes)
    this.#control = new CasRegister(host, job.name + CONTROL_SUFFIX, job.callTimes)
  }

  async read(rules: SchedulingRules): Promise<JobSnapshot> {
    const { scheduleClock: calendar, description, reporter: reports } = this.#job
    const [version, record] = await Promise.all([this.#progress.read(), this.#readControl()])
    const control = this.#controlOf(record)
    this.#controlClaim = record?.claim
    // If this write fails, the next read tries again.
    if (control.askedAt !== undefined) this.#answer().catch(() => {})
    const nowMs = calendar.now()
    const parsed = parseProgress(version.value)
    const found = parsed && withoutStaleLocalTime(parsed, description)
    const aheadMs = (found?.last ?? nowMs) - nowMs
    if (aheadMs > AHEAD_MS_NORMAL) reports.reportFutureProgress(aheadMs)
    const exists = found !== undefined && aheadMs <= FUTURE_PROGRESS_MS_MAX
    const known = exists ? found : { last: Math.min(this.lastSeen?.progress.last ?? rules.upSinceMs, nowMs) }
    const isPauseLost = wasPauseLost(this.lastSeen?.control ?? {}, control)
    if (isPauseLost) reports.reportMisconfigured('the store has lost its pause, so it runs again', 'Pause it again')
    const progress = withPausedTimesSkipped(known, isPauseLost ? { resumedAt: nowMs } : control, nowMs, rules)
    return this.#remember({ progress, version, control, isProgressStored: progress === found })
  }

  /** Returns undefined if another process has written since `previous`, or has deleted the records. Without a lease, it makes one attempt. */
  async write(
    lease: Lease | undefined,
    progress: ProgressRecord,
    previous: JobSnapshot,
  ): Promise<JobSnapshot | undefined> {
    if (await this.#wasDeleted()) return undefined
    const value = encodeProgress(progress, this.#job.description)
    const version = await this.#progress.write(value, previous.version, this.#patience(lease))
    if (version === undefined) return undefined
    this.markStarted()
    return this.#remember({ progress, version, control: (this.lastSeen ?? previous).control, isProgressStored: true })
  }

  /** Removes the request for `time`. Returns false if it is gone. */
  async removeRunRequest(lease: Lease, time: number): Promise<boolean> {
    const written = await this.#control.update((record) => {
      const control = this.#controlOf(record)
      if (control.requestedAt !== time) return undefined
      return encodeControl({ ...control, requestedAt: undefined, retriedAt: undefined, repeatedAt: undefined })
    }, this.#patience(lease))
    return written !== undefined
  }

  /** If the store fails, the answer is false: the job was not paused a moment ago. */
  async isPaused(): Promise<boolean> {
    return this.#controlOf(await this.#control.readHeldRecord().catch(() => undefined)).pausedAt !== undefined
  }

  /** Polls the records. Resolves when one differs from the latest `read`, or when the signal aborts. */
  async waitForChange(signal: AbortSignal): Promise<void> {
    const { alarms, timeline } = this.#host.context
    for (;;) {
      const pollAt = Math.floor((this.#controlReadMs + CONTROL_POLL_MS) / POLL_GRID_MS) * POLL_GRID_MS
      await sleep(alarms, Math.max(0, pollAt - timeline.now()), { signal })
      if (signal.aborted) return
      try {
        const record = await this.#readControl()
        if (record?.claim !== this.#controlClaim || this.#controlOf(record).askedAt !== undefined) return
        // The store may have lost the progress, or a process with another schedule may have written it.
        const isTurn = ++this.#polls % Math.ceil(this.#host.tasks.size / POLLED_TASKS_MAX) === 0
        if (!isTurn || signal.aborted) continue
        if ((await this.#progress.read()).claim !== (this.lastSeen?.claim ?? '')) return
      } catch {
        // The client reports a store that keeps failing, and the next poll tries again.
      }
    }
  }

  /**
   * Whether this job is an entry whose records were deleted while this process was frozen or cut off. A write would
   * then succeed, and could repeat a run. Only the list tells a deletion from a loss of data, so this rejects if the
   * progress record is missing and the list cannot be read.
   */
  async #wasDeleted(): Promise<boolean> {
    const { entry } = this.#job
    if (entry === undefined || this.#host.context.timeline.now() - entry.list.lastReadAtMs < LIST_TRUSTED_MS)
      return false
    if (parseProgress((await this.#progress.read()).value) !== undefined) return false
    if (!entry.isRemoved) await entry.list.refresh()
    return entry.isRemoved
  }

  #remember(stored: JobSnapshot): JobSnapshot {
    const { past: _, ...progress } = stored.progress
    this.lastSeen = { progress, claim: stored.version.claim, control: stored.control }
    return stored
  }

  #readControl(): Promise<LeaseRecord | undefined> {
    this.#controlReadMs = this.#host.context.timeline.now()
    return this.#control.readHeldRecord().catch(rethrowUnlessDenied)
  }

  #controlOf(record: LeaseRecord | undefined): ControlRecord {
    return record !== undefined && isTaskRegister(CONTROL_SUFFIX, record) ? parseControl(record.meta) : {}
  }

  /** Tells `forget`, or a set that is about to delete the records, that this process has the schedule. */
  #answer(): Promise<unknown> {
    return this.#control.update((record) => {
      const { askedAt, ...control } = this.#controlOf(record)
      if (askedAt === undefined || this.#job.entry?.isRemoved) return undefined
      return encodeControl({ ...control, usedBy: this.#host.context.holder })
    }, this.#patience(undefined))
  }

  /**
   * A failed request is retried for one ttl at most. The retries end earlier if the lease's signal aborts or the task is
   * stopped.
   */
  #patience(lease: Lease | undefined): () => boolean {
    const { timeline } = this.#host.context
    const untilMs = timeline.now() + this.#job.ttlMs
    return () => lease?.signal.aborted === false && !this.#task.stopped && timeline.now() < untilMs
  }
}
