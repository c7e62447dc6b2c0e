// The stored plan assigns partitions to the live processes, called members. A planner updates the plan when members
// join or leave. Every process runs a planner, so no leader has to be elected. Given the same members, all planners
// compute the same plan. They write it with compare-and-set, so only one write succeeds.

import { InvalidArgumentError } from '../../core/errors.js'
import type { Holder } from '../../locks/inspect.js'
import type { PartitionGroup } from './group.js'
import { computeNextPlan, decodePlan, encodePlan, isSamePlan, type PartitionPlan } from './plan.js'

/**
 * Rebalancing waits until the member list has been stable for `settleMs`. If the list keeps changing, the wait ends
 * after `SETTLE_TIMES_MAX * settleMs`.
 */
const SETTLE_TIMES_MAX = 6

/** Each member holds a shared lease, whose token is its id, and whose `meta` has its configured partition count. */
const configuredCount = (member: Holder | undefined): unknown => Object(member?.meta).count

export class Planner {
  /** The tokens of the members that use the same `count` as this process, oldest first. Set by `refresh`. */
  memberTokens: readonly number[] = []
  holdersByToken: ReadonlyMap<number, Holder> = new Map()
  readonly #group: PartitionGroup
  #membersChangedAtMs = 0
  #unbalancedSinceMs: number | undefined

  constructor(group: PartitionGroup) {
    this.#group = group
  }

  /**
   * Updates the stored plan if needed, and returns it. An empty result means that this process must own no partition,
   * for example while the number of partitions is being changed.
   */
  async refresh(): Promise<PartitionPlan> {
    const { host, planRegister, membersKey, count } = this.#group
    // Read the plan before the member list. In the opposite order, a member could join and get partitions between the
    // two reads. This process would not see that member, and would take its partitions away.
    const version = await planRegister.read()
    const { holders } = await host.inspect(membersKey)
    const storedPlan = decodePlan(version.value)

    const memberTokens = holders.filter((member) => configuredCount(member) === count).map(({ token }) => token)
    if (memberTokens.join() !== this.memberTokens.join()) this.#membersChangedAtMs = host.context.timeline.now()
    this.memberTokens = memberTokens
    this.holdersByToken = new Map(holders.map((holder) => [holder.token, holder]))

    if (memberTokens.length === 0) return []
    if (storedPlan.length !== count && !(await this.#mayChangeCount(storedPlan.length, holders))) return []

    const plan = this.#choosePlan(storedPlan)
    if (isSamePlan(plan, storedPlan)) return storedPlan

    const neverRetry = (): boolean => false
    const written = await planRegister.write(encodePlan(plan), version, neverRetry)
    if (written !== undefined) return plan

    // Another planner has written first, so adopt its plan.
    const winningPlan = decodePlan((await planRegister.read()).value)
    return winningPlan.length === count ? winningPlan : []
  }

  #choosePlan(storedPlan: PartitionPlan): PartitionPlan {
    const { host, count, settleMs } = this.#group
    const nowMs = host.context.timeline.now()
    const planWithoutMoves = computeNextPlan(storedPlan, count, this.memberTokens, false)
    const balancedPlan = computeNextPlan(storedPlan, count, this.memberTokens, true)

    this.#unbalancedSinceMs ??= nowMs
    const isSettled =
      nowMs - this.#membersChangedAtMs >= settleMs || nowMs - this.#unbalancedSinceMs >= SETTLE_TIMES_MAX * settleMs
    if (!isSettled && !isSamePlan(planWithoutMoves, balancedPlan)) return planWithoutMoves
    this.#unbalancedSinceMs = undefined
    return balancedPlan
  }

  /**
   * When `count` changes, an id can belong to a different partition, so an old owner and a new owner could both serve
   * it. The change is therefore allowed only after all old partitions are free.
   */
  async #mayChangeCount(storedCount: number, members: readonly Holder[]): Promise<boolean> {
    const { host, count, name, partitionKey } = this.#group
    // The stored count applies while any member still uses it. After that, the oldest member's count does.
    const requiredCount = members.some((member) => configuredCount(member) === storedCount)
      ? storedCount
      : configuredCount(members[0])
    if (requiredCount !== count) {
      throw new InvalidArgumentError(
        'count',
        count,
        `must be ${requiredCount} to match the running processes of "${name}"`,
      )
    }

    for (let partition = 0; partition < storedCount; partition++) {
      if ((await host.inspect(partitionKey(partition))).holders.length > 0) return false
    }
    return true
  }
}
