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
import { MINUTE, ObservedCluster, pause, SECOND, sinceMidnight } from '../../health/world.js'

export const AT_10 = '10 * * * *'
const ROUTINE = ['acquired', 'waiting', 'renewed', 'released']

export interface Started {
  readonly id: EntryId
  /** The scheduled time, in minutes after midnight. */
  readonly minute: number
  readonly holder: string
  end?: 'finished' | 'aborted' | 'failed'
}

export class Tenants extends ObservedCluster {
  rows: ScheduleEntry[] = []
  list: () => unknown = () => this.rows
  runMs = SECOND
  fails: (run: EntryRun) => boolean = () => false
  readonly runs: Started[] = []
  /** The events that have a warning. */
  readonly troubles: LeaseEvent[] = []
  mostAtOnce = 0

  worker(options: Partial<ScheduleEachOptions> = {}, client: Partial<ClientOptions> = {}): Node & ScheduleSet {
    const onEvent = (event: LeaseEvent) => void (ROUTINE.includes(event.type) || this.troubles.push(event))
    const node = this.start({ onEvent, ...client })
    const list = () => this.list() as ScheduleEntry[]
    const set = scheduleEach(node.leases, 'sync', { list, ...options }, async (run) => {
      const started: Started = {
        id: run.id,
        minute: Math.floor(sinceMidnight(run.scheduledFor) / MINUTE),
        holder: node.name,
      }
      this.runs.push(started)
      this.mostAtOnce = Math.max(this.mostAtOnce, this.working.length)
      await Promise.race([pause(node, this.runMs), untilAborted(run)])
      started.end = run.signal.aborted ? 'aborted' : this.fails(run) ? 'failed' : 'finished'
      if (started.end === 'failed') throw new Error('broken')
    })
    return Object.assign(set, node)
  }

  get working(): Started[] {
    return this.runs.filter(({ end }) => end === undefined)
  }

  get operator(): OperatorClient {
    return this.observer.leases as OperatorClient
  }

  crash(node: Node): void {
    node.process.crash()
    for (const run of this.working) if (run.holder === node.name) run.end = 'aborted'
  }

  add(cron: string, ...ids: EntryId[]): void {
    this.remove(...ids)
    this.rows = [...this.rows, ...ids.map((id) => ({ id, cron }))]
  }

  remove(...ids: EntryId[]): void {
    this.rows = this.rows.filter(({ id }) => !ids.includes(id))
  }

  minutesOf(id: EntryId): number[] {
    return this.runs.filter((run) => run.id === id).map(({ minute }) => minute)
  }

  async details(id: EntryId) {
    return (await this.finish(this.operator.inspect(`sync:${id}`))).scheduleDetails
  }
}
