// A failing run is made short, can be repeated by the names of its parts, and is printed as lines.
import { expect, it } from 'vitest'
import { shrink, simulate, simulatePlan } from '../../../src/testing/index.js'
import { generatePlan } from '../../../src/testing/simulation/plan.js'
import { describeFact } from '../../../src/testing/simulation/report.js'

const drawn = generatePlan(1, 'calm')
const plan = { ...drawn, parts: drawn.parts.slice(0, 12) }

it('a plan whose clocks are far too slow shrinks to a few parts that break the same guarantee', async () => {
  const slow = { ...plan, slots: plan.slots.map((rates) => ({ ...rates, mono: 0.2, wall: 0.2 })) }
  const [first] = (await simulatePlan(slow)).violations
  const shrunk = await shrink(slow, first?.guarantee ?? '')
  expect(shrunk?.plan.parts.length).toBeLessThan(4)
  expect((await simulatePlan(shrunk?.plan ?? plan)).violations).toContainEqual(shrunk?.violation)
})

it('a plan that keeps the guarantee has no shorter form', async () => {
  expect(await shrink(plan, 'G1')).toBeUndefined()
})

it('`keep` runs only the named parts', async () => {
  const parts = drawn.parts.slice(3, 5)
  const kept = await simulate({ seed: 1, scenario: 'calm', keep: parts.map(({ name }) => name) })
  expect(kept.plan.parts).toEqual(parts)
})

it('a seed that is no whole number is refused', async () => {
  await expect(simulate({ seed: 1.5 })).rejects.toThrow('a seed is a whole number, not 1.5')
})

it('a fact is one line with its time, its process, a shortened claim and the answer', () => {
  const request = { verb: 'release', key: 'k', claim: `abcd${'0'.repeat(22)}123456`, storeMs: 0.5 } as const
  const answer = { is: 'lost', reason: 'expired' } as const
  expect(describeFact({ is: 'served', atMs: 12, process: 'A', ...request, copy: false, sent: 3, answer })).toBe(
    '      12.000 A   served   verb=release key=k claim=abcd…123456 storeMs=0.500 copy=false sent=3 ' +
      '-> lost reason=expired',
  )
})
