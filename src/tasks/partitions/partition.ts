// One partition in this process. The plan says which member (process) should own each partition. While the plan names
// this process, it runs an election: a background task that waits for the partition's lease. The plan can name a
// process that has died. So an owner releases the lease only when the next owner is waiting for it. And if a partition
// stays free, another member takes it regardless of the plan.

import { type Holder, inspect } from '../../client/inspect.js'
import type { Lease } from '../../client/lease.js'
import { sleep } from '../../core/sleep.js'
import { campaign } from '../election/elect.js'
import { BackgroundTask } from '../task.js'
import type { Group } from './group.js'
import { Ownership } from './ownership.js'
import type { PartitionLease } from './types.js'

/** The planned owner learns of the plan within one poll. A partition that is free for this many polls is taken. */
const FREE_POLLS = 1.5
/** A partition that another process holds is inspected again after this many polls at most. */
const HELD_POLLS = 5

export class Partition {
  readonly number: number
  readonly #group: Group
  #election: BackgroundTask | undefined
  #ownership: Ownership | undefined
  #handover: Promise<void> | undefined
  #role: 'assigned' | 'yielding' | 'leaving' = 'leaving'
  #isInspecting = false
  #ownToken: number | undefined
  #ownedUntilMs = Number.NEGATIVE_INFINITY
  #watchAtMs = Number.NEGATIVE_INFINITY
  #freeSinceMs: number | undefined
  #failingUntilMs = Number.NEGATIVE_INFINITY
  #lookup: { readonly owner: Promise<Holder | undefined>; readonly untilMs: number } | undefined

  constructor(group: Group, number: number) {
    this.#group = group
    this.number = number
  }

  /** The lease, while new calls are accepted. */
  get lease(): PartitionLease | undefined {
    return this.#ownership?.accepting
  }

  /**
   * This process's most recent period as the owner. It may be over, unless `this.lease` or `ownership.leaseOfCalls` is
   * defined.
   */
  get ownership(): Ownership | undefined {
    return this.#ownership
  }

  /** Whether `prepare` or `work` has just failed. */
  get isFailing(): boolean {
    return this.#now() < this.#failingUntilMs
  }

  /** Starts to campaign for the lease. Does nothing while an earlier election is ending; the next poll calls again. */
  assign(): void {
    this.#role = 'assigned'
    this.#campaign()
  }

  /**
   * Called at each poll while the plan assigns the partition to another member, `next`. If the partition stays free,
   * its last owner takes it back. With `standsIn`, this process takes it even if it was not the last owner. Never
   * rejects.
   */
  async yieldTo(next: Holder, standsIn: boolean): Promise<void> {
    this.#role = 'yielding'
    const election = this.#election
    if (this.#isInspecting) return
    this.#isInspecting = true
    try {
      if (election === undefined) await this.#takeIfFree(standsIn)
      else if (election.lease === undefined) election.abort()
      // Move only to a member that has lived for `settleMs`. A process in a crash loop also waits briefly for the
      // lease, and would otherwise get the partition.
      else if (next.heldMs >= this.#group.settleMs) await this.#moveIfAwaited(election, next)
    } catch {
      // The member's own poll reports a failing store.
    } finally {
      this.#isInspecting = false
    }
  }

  /** Gives the partition up once any process is queued for the lease, or after `waitMs`. Serves it until then. */
  async leave(waitMs: number): Promise<void> {
    this.#role = 'leaving'
    while (this.#election !== undefined && this.#role === 'leaving') {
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
    const nowMs = this.#now()
    if (this.#lookup === undefined || nowMs >= this.#lookup.untilMs) {
      // A caller waits for this lookup, so `lateMs: 0` ends it at the call timeout.
      const owner = inspect(host.context, keyOf(this.number), { ...host.settings(undefined), lateMs: 0 }).then(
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

  #campaign(): void {
    const { host, keyOf, leaseOptions, pollMs, forceMoves } = this.#group
    this.#freeSinceMs = undefined
    this.#election ??= new BackgroundTask(host, keyOf(this.number), async (task) => {
      await campaign(host, task, leaseOptions, (lease) => this.#own(task, lease), {
        abandonsOverdue: forceMoves,
        onFailure: (pauseMs) => {
          this.#failingUntilMs = this.#now() + Math.max(pauseMs, pollMs)
        },
      })
      this.#election = undefined
      this.#failingUntilMs = Number.NEGATIVE_INFINITY
    })
  }

  async #own(election: BackgroundTask, lease: Lease): Promise<void> {
    this.#ownToken = lease.token
    this.#lookup = undefined
    this.#ownership = new Ownership(this.#group, election, lease, this.number)
    await this.#ownership.run()
    this.#ownedUntilMs = this.#now()
  }

  async #moveIfAwaited(election: BackgroundTask, next: Holder): Promise<void> {
    const { waiting = [] } = await this.#group.host.inspect(election.key)
    if (this.#role === 'yielding' && waiting.some(({ holder }) => holder === next.holder)) this.#ownership?.move()
  }

  /**
   * Campaigns for a partition that stays free. The last owner keeps checking for two ttls, in case the next owner gets
   * the lease and then dies.
   */
  async #takeIfFree(standsIn: boolean): Promise<void> {
    const { host, keyOf, pollMs, ttlMs } = this.#group
    const freeSinceMs = this.#freeSinceMs
    this.#freeSinceMs = undefined
    if (this.#now() < this.#watchAtMs || !(standsIn || this.#now() - this.#ownedUntilMs < 2 * ttlMs)) return
    const { holders, waiting = [] } = await host.inspect(keyOf(this.number))
    const nowMs = this.#now()
    this.#watchAtMs = nowMs + Math.min(holders[0]?.remainingMs ?? 0, HELD_POLLS * pollMs)
    if (holders.length > 0 || waiting.length > 0 || this.#role !== 'yielding') return
    this.#freeSinceMs = freeSinceMs ?? nowMs
    if (nowMs - this.#freeSinceMs >= FREE_POLLS * pollMs) this.#campaign()
  }

  async #handOver(election: BackgroundTask, waitMs: number): Promise<void> {
    const { host, pollMs } = this.#group
    const untilMs = this.#now() + waitMs
    while (this.lease !== undefined && this.#now() < untilMs) {
      const info = await host.inspect(election.key).catch(() => undefined)
      if (info?.waiting?.length !== 0) break
      await sleep(host.context.alarms, Math.min(pollMs / 2, untilMs - this.#now()), { signal: election.signal })
    }
    if (this.#role !== 'leaving') return
    election.abort()
    await election.done
  }

  #now(): number {
    return this.#group.host.context.timeline.now()
  }
}
