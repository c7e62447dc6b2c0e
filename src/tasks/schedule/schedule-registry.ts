// The schedules of one client, and the names that its sets own.
import { checkFunction } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { checkOptions } from '../../core/options.js'
import { warn } from '../../core/warnings.js'
import { BackgroundTask, type Task, type TaskHost } from '../task.js'
import type { EntryState, Job } from './job.js'
import { JobReporter } from './job-reporter.js'
import { lintSchedule } from './lint.js'
import { Scheduler } from './scheduler.js'
import {
  checkScheduleName,
  parseTiming,
  rejectTimezoneOption,
  resolveScheduleSettings,
  SCHEDULE_OPTIONS,
  type ScheduleSettings,
  type ScheduleTiming,
} from './settings.js'
import type { Schedule } from './times.js'
import type { ScheduleOptions } from './types.js'
import { WakeUpThrottle } from './wake-up-throttle.js'

const SAME_NAME =
  'this client has another schedule with the same name, so only one of the two runs at each scheduled time'

export class ScheduleRegistry {
  readonly #host: TaskHost
  /** For each schedule name, the loop that was added last, until it is stopped or ends. */
  readonly activeSchedulers = new Map<string, Scheduler>()
  /** The names of the sets that have not been stopped. */
  readonly #sets = new Set<string>()
  readonly #wakes: WakeUpThrottle
  #hasWarnedOfQuorum = false

  constructor(host: TaskHost) {
    this.#host = host
    this.#wakes = new WakeUpThrottle(host.context.alarms)
  }

  /** `leases.schedule`. */
  add(name: string, when: Schedule, options: ScheduleOptions, work: Job['work']): Task {
    const host = this.#host
    checkScheduleName(host, name)
    const timing = parseTiming(when)
    // A faulty `nextRun` throws to the caller here, not later in the background.
    timing.next(host.scheduleClock.now())
    rejectTimezoneOption(options, 'pass { cron, timezone } as the second argument')
    checkOptions(options, SCHEDULE_OPTIONS)
    checkFunction('work', work)
    this.#checkOutsideSets(name, name)
    const problems = [
      ...lintSchedule(when, host.scheduleClock.now()).map(({ problem }) => problem),
      ...(this.activeSchedulers.has(name) ? [SAME_NAME] : []),
    ]
    const { task } = this.start(name, timing, resolveScheduleSettings(host, options), work)
    for (const problem of problems) new JobReporter(host.context, name).reportMisconfigured(problem)
    return task
  }

  /** Starts a schedule whose arguments have been checked. */
  start(
    name: string,
    timing: ScheduleTiming,
    settings: ScheduleSettings,
    work: Job['work'],
    entry?: EntryState,
  ): { readonly task: BackgroundTask; readonly scheduler: Scheduler } {
    const host = this.#host
    this.#warnOfQuorum()
    const job: Job = {
      ...settings,
      ...timing,
      name,
      addedAtMs: host.context.timeline.now(),
      scheduleClock: host.scheduleClock,
      wakeUpThrottle: this.#wakes,
      reporter: new JobReporter(host.context, name, entry?.id),
      entry,
      work,
    }
    const task = new BackgroundTask(host, name, () => scheduler.run())
    const scheduler: Scheduler = new Scheduler(host, task, job)
    this.activeSchedulers.set(name, scheduler)
    host.context.taskKinds.add(name, 'schedule', task.done)
    const remove = () => this.activeSchedulers.get(name) === scheduler && this.activeSchedulers.delete(name)
    task.signal.addEventListener('abort', remove)
    void task.done.then(remove)
    return { task, scheduler }
  }

  /** Throws if a set of this name would delete the records of another schedule or set, or the other way round. */
  checkSetName(name: string): void {
    this.#checkOutsideSets(name, `${name}:`)
    const inside = [...this.#sets, ...this.activeSchedulers.keys()].find((other) => other.startsWith(`${name}:`))
    if (inside === undefined) return
    const rule = `cannot be used for a set, because the set would own this client's ${JSON.stringify(inside)} and delete its records`
    throw new InvalidArgumentError('name', name, rule)
  }

  reserveSetName(name: string, stopped: AbortSignal): void {
    this.#sets.add(name)
    stopped.addEventListener('abort', () => this.#sets.delete(name))
  }

  /** A trial does not reveal this risk, so the warning is printed even if the client has a listener. */
  #warnOfQuorum(): void {
    const { clock, store } = this.#host.context
    if (this.#hasWarnedOfQuorum || store.name !== 'quorum') return
    this.#hasWarnedOfQuorum = true
    warn(clock, {
      code: 'HOLDFAST_SCHEDULE_MISCONFIGURED',
      summary: 'on a quorum, a schedule can repeat a run, lose its pause or stop after failures of several servers',
      nextStep: 'Run schedules on another store, such as one Postgres or one Redis',
    })
  }

  /** Throws if a set owns `keyPrefix`. */
  #checkOutsideSets(name: string, keyPrefix: string): void {
    const set = [...this.#sets].find((each) => keyPrefix.startsWith(`${each}:`))
    if (set === undefined) return
    const rule = `must lie outside this client's set ${JSON.stringify(set)}, which owns the names that begin with ${JSON.stringify(`${set}:`)}`
    throw new InvalidArgumentError('name', name, rule)
  }
}
