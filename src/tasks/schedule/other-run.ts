// A run that is in progress in another process. Until it ends, this process reads only its lease. A whole check would
// take three calls to the store, in every process that has lost the run.
import { awaitRecord } from '../../client/inspect.js'
import { sleep } from '../../core/sleep.js'
import { held } from '../health/records.js'
import type { TaskHost } from '../task.js'
import type { Job } from './job.js'
import { dueAfter } from './progress.js'
import type { Stored } from './records.js'
import type { Rules } from './rules.js'

const READ_AFTER_MS_MIN = 250
/**
 * This process inherits work if it may have to start a run as soon as the other one ends: a restart, a retry, a requested
 * run, or one that is already due. It then reads the lease more often.
 */
const READ_AFTER_MS_MAX_IF_INHERITING = 5_000
/** With nothing to inherit, this process has only a crash to report, so it sleeps until the lease could expire. */
const READ_AFTER_MS_MAX = 30_000

export class OtherRun {
  readonly #host: TaskHost
  readonly #job: Job
  readonly #token: number | undefined
  readonly #readAfterMsMax: number
  #readAfterMs = 0

  /** Returns undefined unless the stored run still has its lease, and reading that lease is enough to follow it. */
  static async find(host: TaskHost, job: Job, stored: Stored, rules: Rules): Promise<OtherRun | undefined> {
    // NATS and Kubernetes free a dead holder's key only for a process that keeps trying to acquire it.
    if (host.context.store.capabilities.clock === 'observed') return undefined
    // A requested run need not wait for `minHoldMs`, so the lease does not show when it can start.
    if (stored.control.requestedAt !== undefined && rules.minHoldMs > 0) return undefined
    const run = new OtherRun(host, job, stored, rules)
    return (await run.#hasLease()) ? run : undefined
  }

  private constructor(host: TaskHost, job: Job, { progress, control }: Stored, rules: Rules) {
    this.#host = host
    this.#job = job
    this.#token = progress.run?.token
    const mayInheritWork =
      rules.restartInterrupted ||
      rules.retryFailed !== undefined ||
      control.requestedAt !== undefined ||
      rules.next(dueAfter(progress, rules)) <= job.calendar.now()
    this.#readAfterMsMax = mayInheritWork ? Math.min(READ_AFTER_MS_MAX_IF_INHERITING, job.ttlMs / 4) : READ_AFTER_MS_MAX
  }

  /** Resolves when the lease has ended, the store fails, or the signal aborts. The next check reports a failure. */
  async ended(signal: AbortSignal): Promise<void> {
    do await sleep(this.#host.context.alarms, this.#readAfterMs, { signal })
    while (!signal.aborted && (await this.#hasLease().catch(() => false)))
  }

  async #hasLease(): Promise<boolean> {
    const { context } = this.#host
    const lease = held(await awaitRecord(context, context.prefix + this.#job.name, this.#job.callTimes))
    if (lease === undefined || lease.token !== this.#token) return false
    this.#readAfterMs = Math.min(Math.max(lease.remainingMs, READ_AFTER_MS_MIN), this.#readAfterMsMax)
    return true
  }
}
