// The loop of one `scheduleEach` call: it reads the list, makes the schedules match it, and waits for the next read.
import { checkLimit } from '../../../client/options.js'
import { defaultRetry } from '../../../client/retry.js'
import { checkFunction, checkWorkIsLast } from '../../../core/checks.js'
import { describeDuration } from '../../../core/durations.js'
import { PERMITS_SUFFIX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import { sleep } from '../../../core/sleep.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import { BackgroundTask, type TaskHost } from '../../task.js'
import { JobReporter } from '../job-reporter.js'
import type { ScheduleRegistry } from '../schedule-registry.js'
import { rejectTimezoneOption, resolveScheduleSettings, SCHEDULE_OPTIONS, type ScheduleSettings } from '../settings.js'
import { EmptyListDetector } from './empty-list-detector.js'
import { EntryReconciler } from './entry-reconciler.js'
import { describeMisspelling, findMisspelledColumns } from './misspellings.js'
import { MovingStartDetector } from './moving-start-detector.js'
import { type PermitOptions, PermitPool } from './permits.js'
import { type ParsedRow, parseListRows } from './rows.js'
import { SetHealthReporter } from './set-health.js'
import { RecordSweeper } from './sweeper.js'
import type { EntryRun, ScheduleEachOptions, ScheduleSet } from './types.js'

const READ_EVERY_MS = 10_000
const READ_MS_MAX = 30_000

interface Refresh {
  resolve(): void
  reject(error: unknown): void
}

export class LocalScheduleSet implements ScheduleSet {
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #list: () => unknown
  readonly #entries: EntryReconciler
  readonly #sweeper: RecordSweeper
  readonly #health: SetHealthReporter
  readonly #emptyList: EmptyListDetector
  readonly #movingStarts = new MovingStartDetector()
  readonly #reportedMisspellings = new Set<string>()
  /** The calls of `refresh` that wait for the next read. A read in progress may have missed their edits. */
  readonly #refreshes: Refresh[] = []
  #woken = new AbortController()
  #hasRead = false

  constructor(
    host: TaskHost,
    schedules: ScheduleRegistry,
    name: string,
    options: ScheduleEachOptions,
    work: (run: EntryRun) => unknown,
  ) {
    host.checkKey(name)
    host.checkKey(name + PERMITS_SUFFIX)
    checkWorkIsLast(options, work)
    rejectTimezoneOption(options, 'return { id, cron, timezone } for each entry of list')
    checkOptions(options, ['list', 'limit', ...SCHEDULE_OPTIONS])
    const { list, limit, ...scheduleOptions } = options
    checkFunction('list', list)
    checkFunction('work', work)
    const settings = resolveScheduleSettings(host, scheduleOptions)
    const permitOptions = limit === undefined ? undefined : permitOptionsOf(host, settings, limit)
    schedules.checkSetName(name)

    const task = new BackgroundTask(host, name, () => this.#run())
    const permits = permitOptions && new PermitPool(host, task, name + PERMITS_SUFFIX, permitOptions)
    this.#host = host
    this.#task = task
    this.#list = () => list.call(options)
    const reads = { lastReadAtMs: Number.NEGATIVE_INFINITY, refresh: this.refresh }
    this.#entries = new EntryReconciler({ host, schedules, task, settings, permits, list: reads, work })
    this.#sweeper = new RecordSweeper(host, task, settings.callTimes)
    this.#health = new SetHealthReporter(host, task, settings.callTimes)
    this.#emptyList = new EmptyListDetector(host, task, settings.callTimes)
    task.signal.addEventListener('abort', () => this.#woken.abort(null))
    schedules.reserveSetName(name, task.signal)
  }

  // These are properties, so that `const { refresh } = scheduleEach(…)` works.

  /** The loop does the reading, so that new schedules do not inherit the caller's async context. */
  readonly refresh = (): Promise<void> =>
    new Promise((resolve, reject) => {
      this.#task.signal.throwIfAborted()
      this.#refreshes.push({ resolve, reject })
      this.#woken.abort(null)
    })

  readonly stop = async (): Promise<void> => {
    await Promise.all([this.#task, ...this.#entries.tasks].map((task) => task.stop()))
  };

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop()
  }

  async #run(): Promise<void> {
    const { signal } = this.#task
    while (!signal.aborted) {
      this.#woken = new AbortController()
      const refreshes = this.#refreshes.splice(0)
      const startMs = this.#host.context.timeline.now()
      try {
        const readMs = this.#host.context.timeline.now()
        await this.#follow(await this.#read(), readMs)
        for (const { resolve } of refreshes) resolve()
      } catch (cause) {
        if (!signal.aborted) this.#reportFailedRead(cause, startMs)
        for (const { reject } of refreshes) reject(cause)
      }
      await sleep(this.#host.context.alarms, READ_EVERY_MS, { signal: this.#woken.signal })
    }
    for (const { reject } of this.#refreshes) reject(signal.reason)
  }

  async #read(): Promise<Map<string, ParsedRow>> {
    const { key, signal } = this.#task
    const timedOut = () => new Error(`list has not returned within ${describeDuration(READ_MS_MAX)}`)
    const limit = { ms: READ_MS_MAX, timedOut, signal }
    const { alarms, timeline } = this.#host.context
    const listed = await withTimeLimit(alarms, limit, async () => this.#list())
    const rows = parseListRows(key, listed)
    this.#movingStarts.markMovingRowsInvalid(rows, timeline.now())
    this.#reportMisspellings(listed as unknown[])
    return rows
  }

  #reportMisspellings(listed: readonly unknown[]): void {
    for (const problem of findMisspelledColumns(listed).map(describeMisspelling)) {
      if (this.#reportedMisspellings.has(problem)) continue
      this.#reportedMisspellings.add(problem)
      const nextStep = 'Rename the column in the query, with the alias in quotes. This moves the times of those entries'
      new JobReporter(this.#host.context, this.#task.key).reportMisconfigured(problem, nextStep)
    }
  }

  async #follow(rows: ReadonlyMap<string, ParsedRow>, readMs: number): Promise<void> {
    const { key, signal } = this.#task
    if (!this.#hasRead) this.#showInMetrics()
    const removed = await this.#entries.reconcile(rows, readMs)
    signal.throwIfAborted()
    this.#health.onRead(this.#entries.invalidRows)
    this.#emptyList.onListRead(rows.size)
    // If no row has an id, the query has probably misnamed that column. The records must survive such a mistake.
    if (rows.size !== 1 || !rows.has(key)) this.#sweeper.sweep(rows, removed)
  }

  /** A process that has never read the list is no worker of the set, and must not silence the alert "No worker". */
  #showInMetrics(): void {
    const { key, done } = this.#task
    const entriesDone = done.then(() => Promise.all(Array.from(this.#entries.tasks, (task) => task.done)))
    this.#host.context.taskKinds.addSet(key, entriesDone)
    this.#hasRead = true
  }

  #reportFailedRead(cause: unknown, startMs: number): void {
    const { key } = this.#task
    this.#health.onFailedRead(cause, startMs)
    this.#host.context.events.report(
      { type: 'work-failed', key, cause, retryInMs: READ_EVERY_MS },
      {
        code: 'HOLDFAST_WORK_FAILED',
        key,
        summary: `the list of the set ${JSON.stringify(key)} could not be read`,
        cause,
        nextStep: 'Until you fix the cause, this process keeps the entries that it has',
      },
    )
  }
}

/** A permit lasts for as long as its run works, whatever the client's or the schedule's options say. */
function permitOptionsOf(host: TaskHost, { leaseOptions }: ScheduleSettings, limit: number): PermitOptions {
  const options = {
    ...leaseOptions,
    limit: checkLimit('limit', limit, host.context.store),
    renew: true,
    minHoldMs: 0,
    maxHoldMs: Number.POSITIVE_INFINITY,
    waitMs: Number.POSITIVE_INFINITY,
    retry: defaultRetry,
  }
  host.settings(options)
  return options
}
