// The pure functions of the plan.
import { expect, it } from 'vitest'
import {
  computeNextPlan,
  decodePlan,
  encodePlan,
  type PartitionPlan,
  partitionOf,
} from '../../../src/tasks/partitions/plan.js'
import { RandomStream } from '../../../src/testing/simulation/random-stream.js'

const CHANGES = process.env.HOLDFAST_SOAK === '1' ? 3_000_000 : 30_000

it(`in ${CHANGES} random joins and leaves, shares stay even and the fewest partitions move`, () => {
  for (let seed = 0; seed < CHANGES / 200; seed++) {
    const draws = new RandomStream(seed)
    const count = draws.chance(0.02) ? 1_000 : draws.integerBetween(1, 100)
    let members = [0]
    let plan: PartitionPlan = computeNextPlan([], count, members, true)
    for (let step = 1; step <= 200; step++) {
      const leaving = members.length > 1 && draws.chance(0.5) ? draws.pick(members) : undefined
      members = leaving === undefined ? [...members, step] : members.filter((member) => member !== leaving)
      const before = plan
      plan = computeNextPlan(before, count, members, leaving === undefined || draws.chance(0.5))
      const moved = plan.filter((member, partition) => member !== before[partition]).length
      const fewest =
        leaving === undefined ? Math.floor(count / members.length) : before.filter((m) => m === leaving).length
      const shares = members.map((member) => plan.filter((owner) => owner === member).length)
      const isEven = Math.max(...shares) - Math.min(...shares) <= 1 && shares.reduce((a, b) => a + b) === count
      if (moved !== fewest || !isEven) expect.fail(JSON.stringify({ seed, step, moved, fewest, shares }))
    }
  }
}, 900_000)

it('the largest plan has 100 owners, fits into 4 KiB, and is read back exactly', () => {
  const members = Array.from({ length: 150 }, (_, i) => Number.MAX_SAFE_INTEGER - i)
  const plan = computeNextPlan([], 1_024, members, true)
  expect(new Set(plan)).toEqual(new Set(members.slice(0, 100)))
  expect(JSON.stringify(encodePlan(plan)).length).toBeLessThan(4_096)
  expect(decodePlan(encodePlan(plan))).toEqual(plan)
})

it('the stored format of a plan and the partition of an id stay as they are', () => {
  expect(decodePlan({ count: 3, members: 'z 10', owners: '000100' })).toEqual([35, 36, 35])
  expect(['', 'customer-42', 'Müller 😀'].map((id) => partitionOf(id, 1_000))).toEqual([923, 948, 105])
})

it('consecutive ids are spread evenly', () => {
  const sizes = Array(64).fill(0)
  for (let id = 0; id < 64_000; id++) sizes[partitionOf(`customer-${id}`, 64)]++
  expect(sizes.filter((size) => Math.abs(size - 1_000) > 130)).toEqual([])
})
