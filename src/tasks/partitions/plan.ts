// The plan says which process should own each partition. It is advice: only the partition's lease decides who owns it,
// so a late or wrong plan costs time and never gives a partition two owners.
import { mixedHash } from '../../core/hash.js'
import type { Json } from '../../protocol/contract.js'

/**
 * For each partition, the member (process) that should own it. Every member holds a shared lease on one common key, and
 * the fencing token of that lease serves as its id.
 */
export type PartitionPlan = readonly number[]

/**
 * The plan is stored in a lease's `meta`, which holds 4 KiB. These two limits make the plan fit. If there are more than
 * `OWNERS_MAX` members, the youngest get no partitions.
 */
export const PARTITIONS_MAX = 1_024
export const OWNERS_MAX = 100

/**
 * Assigns each partition without a live owner to the member with the fewest partitions. With `rebalance`, it then moves
 * partitions until no member has two more than another, using as few moves as possible. `members` must be non-empty and
 * sorted oldest first.
 */
export function computeNextPlan(
  previous: PartitionPlan,
  count: number,
  members: readonly number[],
  rebalance: boolean,
): PartitionPlan {
  const shares = members.slice(0, OWNERS_MAX).map((member) => ({ member, partitions: [] as number[] }))
  const partitionsByMember = new Map<number | undefined, number[]>(
    shares.map((share) => [share.member, share.partitions]),
  )
  const unowned: number[] = []
  for (let partition = 0; partition < count; partition++) {
    const list = partitionsByMember.get(previous[partition]) ?? unowned
    list.push(partition)
  }

  // In a tie, `smallestShare` picks the youngest member. During a rolling restart, an older member would leave soon,
  // and the partition would have to move again.
  const smallestShare = () => shares.reduce((a, b) => (b.partitions.length <= a.partitions.length ? b : a)).partitions
  const largestShare = () => shares.reduce((a, b) => (b.partitions.length > a.partitions.length ? b : a)).partitions
  for (const partition of unowned) smallestShare().push(partition)
  while (rebalance && largestShare().length - smallestShare().length > 1)
    smallestShare().push(largestShare().pop() as number)

  const plan = new Array<number>(count)
  for (const { member, partitions } of shares) for (const partition of partitions) plan[partition] = member
  return plan
}

export function isSamePlan(a: PartitionPlan, b: PartitionPlan): boolean {
  return a.length === b.length && a.every((member, partition) => member === b[partition])
}

/**
 * `members` lists the members' tokens in base 36. `owners` has two digits for each partition: its owner's index in
 * `members`. For example, the plan [71, 35, 71] becomes `{ count: 3, members: '1z z', owners: '000100' }`.
 */
export function encodePlan(plan: PartitionPlan): Json {
  const members = [...new Set(plan)]
  return {
    count: plan.length,
    members: members.map((member) => member.toString(36)).join(' '),
    owners: plan.map((member) => String(members.indexOf(member)).padStart(2, '0')).join(''),
  }
}

export function decodePlan(value: Json): PartitionPlan {
  const { members, owners } = Object(value) as Record<string, unknown>
  if (typeof members !== 'string' || typeof owners !== 'string') return []
  const tokens = members.split(' ').map((text) => Number.parseInt(text, 36))
  return (owners.match(/../g) ?? []).map((index) => tokens[Number(index)] ?? Number.NaN)
}

/** Never change this mapping: applications store the partition numbers of their ids. */
export const partitionOf = (id: string, count: number): number => mixedHash(id) % count
