// @module-tag soak/random
// Runs the fault simulation of simulation.ts, which must find no violation in the library. With HOLDFAST_SOAK=1, it
// also runs on mutants, copies of the library with one guard removed, and must find a violation in each.
import { createRequire } from 'node:module'
import { expect, it } from 'vitest'
import { makeMutant } from '../testing/simulation/mutants.js'
import { MUTATIONS } from './mutations.js'
import { SCENARIOS, simulate } from './simulation.js'

type Scenario = keyof typeof SCENARIOS
const SOAK = process.env.HOLDFAST_SOAK === '1'
const SEEDS = SOAK ? 1_000 : 20

it.each(Object.keys(SCENARIOS) as Scenario[])(
  `the "%s" scenario violates no invariant in ${SEEDS} seeds`,
  async (scenario) => {
    for (let seed = 1; seed <= SEEDS; seed++) expect(await simulate(scenario, seed), `seed ${seed}`).toEqual([])
  },
  1_800_000,
)

it.each(SOAK ? MUTATIONS : [])(
  'if the guard "%s" is removed, the "%s" scenario reports "%s"',
  async (guard, scenario, expectedViolation, file, find, replace) => {
    const mutantFolder = makeMutant({ name: `tasks-${guard.replaceAll(' ', '-')}`, file, find, replace })
    const { createLeases } = createRequire(import.meta.url)(`${mutantFolder}/index.js`)

    const violations = new Set<string>()
    for (let seed = 1; seed <= 200 && !violations.has(expectedViolation); seed++) {
      for (const found of await simulate(scenario, seed, createLeases)) violations.add(found)
    }

    expect([...violations]).toContain(expectedViolation)
  },
)
