// The schedules of one set in one process. Starts, edits and removes them to match the rows of the list.
import { messageOf } from '../../../core/causes.js'
import { sleep } from '../../../core/sleep.js'
import type { BackgroundTask, TaskHost } from '../../task.js'
import { cronFromColumns, parseTimingColumns, type TimingColumns } from '../columns.js'
import type { EntryState, ListFreshness } from '../job.js'
import { JobReporter } from '../job-reporter.js'
import { checkHasNextRun, lintSchedule } from '../lint.js'
import type { ScheduleRegistry } from '../schedule-registry.js'
import type { Scheduler } from '../scheduler.js'
import { checkScheduleName, type ScheduleSettings, type ScheduleTiming } from '../settings.js'
import type { CurrentRun } from '../types.js'
import { type PermitPool, PermitWaiter } from './permits.js'
import { isSameRow, type ParsedRow } from './rows.js'
import type { EntryId, EntryRun } from './types.js'

/** Parsing a pattern takes about a millisecond. After this many changes, other timers get a turn, such as renewals. */
const CHANGES_PER_TURN = 10

/** What the entries of a set have in common. */
export interface EntryReconcilerDeps {
  readonly host: TaskHost
  readonly schedules: ScheduleRegistry
  readonly task: BackgroundTask
  readonly settings: ScheduleSettings
  readonly permits: PermitPool | undefined
  readonly list: ListFreshness
  work(run: EntryRun): unknown
}

interface Entry {
  id: EntryId
  readonly state: EntryState
  readonly scheduler: Scheduler
}

export class EntryReconciler {
  /** A removed entry and its task stay until its run has ended. */
  readonly tasks = new Set<BackgroundTask>()
  /** For each listed row that does not run, the reason, in the order in which they became invalid. */
  readonly invalidRows = new Map<string, string>()
  readonly #shared: EntryReconcilerDeps
  readonly #entries = new Map<string, Entry>()
  /** The rows that were applied last. An unchanged row is neither parsed nor reported again. */
  #rows: ReadonlyMap<string, ParsedRow> = new Map()

  constructor(shared: EntryReconcilerDeps) {
    this.#shared = shared
  }

  /** Returns the names of the schedules that have left the list. `readMs` is when the read of `rows` began. */
  async reconcile(rows: ReadonlyMap<string, ParsedRow>, readMs: number): Promise<string[]> {
    const { host, task, list } = this.#shared
    const removed = [...this.#rows.keys()].filter((name) => !rows.has(name))
    const stopped = removed.filter((name) => this.#entries.has(name))
    const changed = [...rows].filter(([name, row]) => !isSameRow(this.#rows.get(name), row)).map(([name]) => name)
    for (const [index, name] of [...removed, ...changed].entries()) {
      if (index > 0 && index % CHANGES_PER_TURN === 0) await sleep(host.context.alarms, 0)
      if (task.stopped) break
      // The removals are done. A new entry must not wait for the end of a long list.
      if (index === removed.length) list.lastReadAtMs = readMs
      const row = rows.get(name)
      this.invalidRows.delete(name)
      if (row === undefined) this.#remove(name)
      else if ('problem' in row) this.#reject(name, row.problem)
      else this.#apply(name, row.id, row.when)
    }
    this.#rows = rows
    list.lastReadAtMs = readMs
    return stopped
  }

  #apply(name: string, id: EntryId, when: TimingColumns): void {
    const { host } = this.#shared
    const [cron, nowMs] = [cronFromColumns(when), host.scheduleClock.now()]
    let timing: ScheduleTiming
    try {
      checkScheduleName(host, name)
      timing = parseTimingColumns(when)
      if (cron !== undefined) checkHasNextRun(cron, nowMs)
    } catch (error) {
      this.#reject(name, messageOf(error))
      return
    }
    for (const { problem } of cron === undefined ? [] : lintSchedule(cron, nowMs))
      new JobReporter(host.context, name).reportMisconfigured(problem)
    const entry = this.#entries.get(name)
    if (entry === undefined || entry.scheduler.hasEnded) this.#start(name, id, timing)
    else {
      entry.id = id
      entry.state.isRemoved = false
      entry.state.pendingEdit = { ...timing, addedAtMs: host.context.timeline.now() }
      entry.scheduler.wake()
    }
  }

  #start(name: string, id: EntryId, timing: ScheduleTiming): void {
    const { schedules, settings, permits, list, work } = this.#shared
    const turn = permits && new PermitWaiter(permits, () => scheduler.wake())
    const state = { id: String(id), list, permitWaiter: turn, pendingEdit: undefined, isRemoved: false }
    const run = (current: CurrentRun): unknown => work(Object.assign(current, { id: entry.id }))
    const { task, scheduler } = schedules.start(name, timing, settings, run, state)
    const entry: Entry = { id, state, scheduler }
    this.#entries.set(name, entry)
    this.tasks.add(task)
    void task.done.then(() => {
      this.tasks.delete(task)
      if (this.#entries.get(name) === entry) this.#entries.delete(name)
    })
  }

  /** An invalid entry stops like a removed one, but its records stay. */
  #reject(name: string, problem: string): void {
    this.#remove(name)
    this.invalidRows.set(name, problem)
    new JobReporter(this.#shared.host.context, name).reportInvalidEntry(problem)
  }

  #remove(name: string): void {
    const entry = this.#entries.get(name)
    if (entry === undefined) return
    entry.state.isRemoved = true
    entry.state.permitWaiter?.leaveQueue()
    entry.scheduler.wake()
  }
}
