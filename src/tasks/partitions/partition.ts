// One partition in this process. While the plan assigns the partition to this process, it campaigns for the lease.

import type { Holder } from '../../client/inspect.js'
import { sleep } from '../../core/sleep.js'
import { campaign, lead } from '../election/elect.js'
import { BackgroundTask } from '../task.js'
import type { Group } from './group.js'
import type { PartitionLease } from './types.js'

export class Partition {
  readonly number: number
  /** The calls of `run` that have started. The lease is released only after they have ended. */
  readonly calls = new Set<Promise<unknown>>()
  readonly #group: Group
  #election: BackgroundTask | undefined
  #handover: Promise<void> | undefined
  #isAssigned = false
  #prepared: PartitionLease | undefined
  #ownToken: number | undefined
  #failingUntilMs = Number.NEGATIVE_INFINITY
  #lookup: { readonly owner: Promise<Holder | undefined>; readonly untilMs: number } | undefined

  constructor(group: Group, number: number) {
    this.#group = group
    this.number = number
  }

  /** The lease, while new calls are accepted. Reading `signal` checks the deadline, in case the process froze. */
  get lease(): PartitionLease | undefined {
    return this.#prepared?.signal.aborted === false ? this.#prepared : undefined
  }

  /** Like `lease`, but also defined during a handover, while the lease is held for calls that are still running. */
  get leaseOfCalls(): PartitionLease | undefined {
    const lease = this.#election?.lease as PartitionLease | undefined
    return this.calls.size > 0 && lease?.held === true ? lease : this.lease
  }

  /** Whether `prepare` or `work` has just failed. */
  get isFailing(): boolean {
    return this.#group.host.context.timeline.now() < this.#failingUntilMs
  }

  /** Starts to campaign for the lease. Does nothing while an earlier election is ending; the next poll calls again. */
  assign(): void {
    const { host, keyOf, leaseOptions, pollMs } = this.#group
    this.#isAssigned = true
    this.#election ??= new BackgroundTask(host, keyOf(this.number), async (task) => {
      await campaign(
        host,
        task,
        leaseOptions,
        (lease) => this.#own(Object.assign(lease, { partition: this.number })),
        (pauseMs) => {
          this.#failingUntilMs = host.context.timeline.now() + Math.max(pauseMs, pollMs)
        },
      )
      this.#election = undefined
      this.#failingUntilMs = Number.NEGATIVE_INFINITY
    })
  }

  /** Gives the partition up once the next owner is queued for the lease, or after `waitMs`. Serves it until then. */
  async unassign(waitMs: number): Promise<void> {
    this.#isAssigned = false
    while (this.#election !== undefined && !this.#isAssigned) {
      this.#handover ??= this.#handOver(this.#election, waitMs).finally(() => {
        this.#handover = undefined
      })
      await this.#handover
    }
  }

  /** Looks up the other process that holds the lease. The result is cached, because every misrouted call needs it. */
  otherOwner(): Promise<Holder | undefined> | undefined {
    const { host, keyOf, pollMs } = this.#group
    if (this.#election?.lease?.held === true) return undefined
    const nowMs = host.context.timeline.now()
    if (this.#lookup === undefined || nowMs >= this.#lookup.untilMs) {
      const owner = host.inspect(keyOf(this.number)).then(
        ({ holders }) => {
          const other = holders.find(({ token }) => token !== this.#ownToken)
          if (other === undefined) this.#lookup = undefined
          return other
        },
        () => undefined,
      )
      this.#lookup = { owner, untilMs: nowMs + pollMs }
    }
    return this.#lookup.owner
  }

  async #own(lease: PartitionLease): Promise<void> {
    const { host, prepare, work } = this.#group
    this.#ownToken = lease.token
    this.#lookup = undefined
    await prepare?.(lease)
    const { signal } = lease
    if (signal.aborted) return
    this.#prepared = lease
    try {
      if (work === undefined) await new Promise((resolve) => signal.addEventListener('abort', resolve))
      else await lead(host, lease, work)
    } finally {
      this.#prepared = undefined
      await Promise.allSettled(this.calls)
    }
  }

  async #handOver(election: BackgroundTask, waitMs: number): Promise<void> {
    const { host, pollMs } = this.#group
    const { timeline } = host.context
    const untilMs = timeline.now() + waitMs
    while (this.lease !== undefined && timeline.now() < untilMs) {
      const info = await host.inspect(election.key).catch(() => undefined)
      if (info?.waiting?.length !== 0) break
      await sleep(host.context.alarms, Math.min(pollMs / 2, untilMs - timeline.now()), { signal: election.signal })
    }
    if (this.#isAssigned) return
    election.abort()
    await election.done
  }
}
