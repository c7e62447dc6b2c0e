// The simulation of tasks finds no violation in the library, and finds one in each copy that lacks a guard.
// The copies run with HOLDFAST_SOAK=1.
import { createRequire } from 'node:module'
import { expect, it } from 'vitest'
import { makeMutant } from '../testing/simulation/mutants.js'
import { MUTATIONS } from './mutations.js'
import { SCENARIOS, simulate } from './simulation.js'

type Scenario = keyof typeof SCENARIOS
const SOAK = process.env.HOLDFAST_SOAK === '1'
const SEEDS = SOAK ? 1_000 : 20

it.each(Object.keys(SCENARIOS) as Scenario[])(
  `%s: no rule is broken in ${SEEDS} seeds`,
  async (scenario) => {
    for (let seed = 1; seed <= SEEDS; seed++) expect(await simulate(scenario, seed), `seed ${seed}`).toEqual([])
  },
  1_800_000,
)

it.each(SOAK ? MUTATIONS : [])(
  'without %s, the scenario %s finds that %s',
  async (guard, scenario, violation, file, find, replace) => {
    const folder = makeMutant({ name: `tasks-${guard.replaceAll(' ', '-')}`, file, find, replace })
    const { createLeases } = createRequire(import.meta.url)(`${folder}/index.js`)
    const found = new Set<string>()
    for (let seed = 1; seed <= 200 && !found.has(violation); seed++) {
      for (const rule of await simulate(scenario, seed, createLeases)) found.add(rule)
    }
    expect([...found]).toContain(violation)
  },
)
