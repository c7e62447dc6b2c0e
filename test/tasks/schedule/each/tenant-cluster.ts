// Processes that follow one list with `scheduleEach`, in virtual time.
import {
  type ClientOptions,
  type EntryId,
  type EntryRun,
  type LeaseEvent,
  type OperatorClient,
  type ScheduleEachOptions,
  type ScheduleEntry,
  type ScheduleSet,
  scheduleEach,
} from '../../../../src/index.js'
import { type Node, untilAborted } from '../../cluster.js'
import { MINUTE, msSinceMidnight, ObservedCluster, SECOND, sleepOn } from '../../health/observed-cluster.js'

export const HOURLY_AT_10 = '10 * * * *'
const ROUTINE = ['acquired', 'waiting', 'renewed', 'released']

export interface RecordedRun {
  readonly id: EntryId
  /** The scheduled time, in minutes after midnight. */
  readonly minute: number
  readonly holder: string
  end?: 'finished' | 'aborted' | 'failed'
}

export class TenantCluster extends ObservedCluster {
  rows: ScheduleEntry[] = []
  list: () => unknown = () => this.rows
  runMs = SECOND
  shouldFail: (run: EntryRun) => boolean = () => false
  readonly runs: RecordedRun[] = []
  /** The events that have a warning. */
  readonly warningEvents: LeaseEvent[] = []
  peakConcurrency = 0

  startWorker(options: Partial<ScheduleEachOptions> = {}, client: Partial<ClientOptions> = {}): Node & ScheduleSet {
    const onEvent = (event: LeaseEvent) => void (ROUTINE.includes(event.type) || this.warningEvents.push(event))
    const node = this.start({ onEvent, ...client })
    const list = () => this.list() as ScheduleEntry[]
    const set = scheduleEach(node.leases, 'sync', { list, ...options }, async (run) => {
      const started: RecordedRun = {
        id: run.id,
        minute: Math.floor(msSinceMidnight(run.scheduledFor) / MINUTE),
        holder: node.name,
      }
      this.runs.push(started)
      this.peakConcurrency = Math.max(this.peakConcurrency, this.activeRuns.length)
      await Promise.race([sleepOn(node, this.runMs), untilAborted(run)])
      started.end = run.signal.aborted ? 'aborted' : this.shouldFail(run) ? 'failed' : 'finished'
      if (started.end === 'failed') throw new Error('broken')
    })
    return Object.assign(set, node)
  }

  get activeRuns(): RecordedRun[] {
    return this.runs.filter(({ end }) => end === undefined)
  }

  get operator(): OperatorClient {
    return this.observer.leases as OperatorClient
  }

  crash(node: Node): void {
    node.process.crash()
    for (const run of this.activeRuns) if (run.holder === node.name) run.end = 'aborted'
  }

  upsertEntries(cron: string, ...ids: EntryId[]): void {
    this.removeEntries(...ids)
    this.rows = [...this.rows, ...ids.map((id) => ({ id, cron }))]
  }

  removeEntries(...ids: EntryId[]): void {
    this.rows = this.rows.filter(({ id }) => !ids.includes(id))
  }

  scheduledMinutes(id: EntryId): number[] {
    return this.runs.filter((run) => run.id === id).map(({ minute }) => minute)
  }

  async readScheduleDetails(id: EntryId) {
    return (await this.advanceUntilSettled(this.operator.inspect(`sync:${id}`))).scheduleDetails
  }
}
