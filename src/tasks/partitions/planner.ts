// Keeps the stored plan, which assigns partitions to processes, up to date with the live processes (the members). Every
// process runs a planner, so none has to be elected. Planners compute the same plan from the same members, and the
// register's compare-and-set lets only one of them write.
import type { Holder } from '../../client/inspect.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { Group } from './group.js'
import { decodePlan, encodePlan, isSamePlan, nextPlan, type Plan } from './plan.js'

/** While processes keep joining and leaving, rebalancing is delayed by at most this multiple of `settleMs`. */
const SETTLE_TIMES_MAX = 6

const countOf = (member: Holder | undefined): unknown => Object(member?.meta).count

export class Planner {
  /** The tokens of the members that use the same `count` as this process, oldest first. Set by `refresh`. */
  members: readonly number[] = []
  /** All members by their tokens, whatever their `count`. */
  holders: ReadonlyMap<number, Holder> = new Map()
  readonly #group: Group
  #changedMs = 0
  #unevenSinceMs: number | undefined

  constructor(group: Group) {
    this.#group = group
  }

  /** Returns the current plan, after updating it if needed. It is empty while no process may own a partition. */
  async refresh(): Promise<Plan> {
    const { host, planRegister, membersKey, count } = this.#group
    // Read the plan first, so that the member list is never older than the list that the plan was made from.
    const version = await planRegister.read()
    const { holders } = await host.inspect(membersKey)
    const stored = decodePlan(version.value)
    const members = holders.filter((member) => countOf(member) === count).map(({ token }) => token)
    if (members.join() !== this.members.join()) this.#changedMs = host.context.timeline.now()
    this.members = members
    this.holders = new Map(holders.map((holder) => [holder.token, holder]))
    if (members.length === 0) return []
    if (stored.length !== count && !(await this.#mayChangeCount(stored.length, holders))) return []

    const plan = this.#improve(stored)
    if (isSamePlan(plan, stored)) return stored
    if ((await planRegister.write(encodePlan(plan), version, () => false)) !== undefined) return plan
    const winner = decodePlan((await planRegister.read()).value)
    return winner.length === count ? winner : []
  }

  /** Assigns unowned partitions at once. Rebalancing waits until the member list is stable (`settleMs`). */
  #improve(stored: Plan): Plan {
    const { host, count, settleMs } = this.#group
    const nowMs = host.context.timeline.now()
    const complete = nextPlan(stored, count, this.members, false)
    const balanced = nextPlan(stored, count, this.members, true)
    this.#unevenSinceMs ??= nowMs
    const isSettled = nowMs - this.#changedMs >= settleMs || nowMs - this.#unevenSinceMs >= SETTLE_TIMES_MAX * settleMs
    if (!isSettled && !isSamePlan(complete, balanced)) return complete
    this.#unevenSinceMs = undefined
    return balanced
  }

  /** A new `count` maps ids to other partitions. So all old owners must be gone before the first new owner starts. */
  async #mayChangeCount(storedCount: number, members: readonly Holder[]): Promise<boolean> {
    const { host, count, name, keyOf } = this.#group
    const running = members.some((member) => countOf(member) === storedCount) ? storedCount : countOf(members[0])
    if (running !== count) {
      throw new InvalidArgumentError('count', count, `must be ${running}, as in the running processes of "${name}"`)
    }
    for (let partition = 0; partition < storedCount; partition++) {
      if ((await host.inspect(keyOf(partition))).holders.length > 0) return false
    }
    return true
  }
}
