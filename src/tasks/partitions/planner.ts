// The stored plan assigns partitions to the live processes, called members. A planner updates the plan when members
// join or leave. Every process runs a planner, so no leader has to be elected. Given the same members, all planners
// compute the same plan. They write it with compare-and-set, so only one write succeeds.
import type { Holder } from '../../client/inspect.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { PartitionGroup } from './group.js'
import { computeNextPlan, decodePlan, encodePlan, isSamePlan, type PartitionPlan } from './plan.js'

/**
 * Rebalancing waits until the member list has been stable for `settleMs`. If the list keeps changing, the wait ends
 * after `SETTLE_TIMES_MAX * settleMs`.
 */
const SETTLE_TIMES_MAX = 6

const countOf = (member: Holder | undefined): unknown => Object(member?.meta).count

export class Planner {
  /** The tokens of the members that use the same `count` as this process, oldest first. Set by `refresh`. */
  memberTokens: readonly number[] = []
  /** All members by their tokens, whatever their `count`. */
  holdersByToken: ReadonlyMap<number, Holder> = new Map()
  readonly #group: PartitionGroup
  #changedMs = 0
  #unevenSinceMs: number | undefined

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
    const stored = decodePlan(version.value)
    const members = holders.filter((member) => countOf(member) === count).map(({ token }) => token)
    if (members.join() !== this.memberTokens.join()) this.#changedMs = host.context.timeline.now()
    this.memberTokens = members
    this.holdersByToken = new Map(holders.map((holder) => [holder.token, holder]))
    if (members.length === 0) return []
    if (stored.length !== count && !(await this.#mayChangeCount(stored.length, holders))) return []

    const plan = this.#improve(stored)
    if (isSamePlan(plan, stored)) return stored
    if ((await planRegister.write(encodePlan(plan), version, () => false)) !== undefined) return plan
    const winner = decodePlan((await planRegister.read()).value)
    return winner.length === count ? winner : []
  }

  /** Assigns unowned partitions at once. Rebalancing waits until the member list is stable (`settleMs`). */
  #improve(stored: PartitionPlan): PartitionPlan {
    const { host, count, settleMs } = this.#group
    const nowMs = host.context.timeline.now()
    const complete = computeNextPlan(stored, count, this.memberTokens, false)
    const balanced = computeNextPlan(stored, count, this.memberTokens, true)
    this.#unevenSinceMs ??= nowMs
    const isSettled = nowMs - this.#changedMs >= settleMs || nowMs - this.#unevenSinceMs >= SETTLE_TIMES_MAX * settleMs
    if (!isSettled && !isSamePlan(complete, balanced)) return complete
    this.#unevenSinceMs = undefined
    return balanced
  }

  /**
   * When `count` changes, an id can belong to a different partition, so an old owner and a new owner could both serve
   * it. The change is therefore allowed only after all old partitions are free.
   */
  async #mayChangeCount(storedCount: number, members: readonly Holder[]): Promise<boolean> {
    const { host, count, name, partitionKey: keyOf } = this.#group
    const running = members.some((member) => countOf(member) === storedCount) ? storedCount : countOf(members[0])
    if (running !== count) {
      throw new InvalidArgumentError('count', count, `must be ${running} to match the running processes of "${name}"`)
    }
    for (let partition = 0; partition < storedCount; partition++) {
      if ((await host.inspect(keyOf(partition))).holders.length > 0) return false
    }
    return true
  }
}
