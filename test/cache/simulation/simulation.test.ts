// The real cache code keeps its promises in simulated runs, and breaks one when any guard is removed.
// The mutants run with HOLDFAST_SOAK=1.
import { expect, it } from 'vitest'
import { loadLibrary } from './library.js'
import { mutations } from './mutations.js'
import { type ScenarioName, scenarios, simulate } from './simulate.js'

const SOAK = process.env.HOLDFAST_SOAK === '1'
const RUNS = SOAK ? 3_000 : 40
const SEARCHED_SEEDS_MAX = 3_000
const options = { timeout: 900_000 }
const library = loadLibrary()

it.each(Object.keys(scenarios) as ScenarioName[])('the cache keeps its promises: %s', options, async (scenario) => {
  let reads = 0
  for (let seed = 0; seed < RUNS; seed++) {
    const { violations, checkedReads } = await simulate(library, scenario, seed)
    expect(violations, `seed ${seed}`).toEqual([])
    reads += checkedReads
  }
  expect(reads).toBeGreaterThan(50 * RUNS)
})

const mutants = SOAK ? mutations : []

it.each(mutants)('a promise breaks without this guard: $guard', options, async ({ scenario, seed: first, patch }) => {
  const mutant = loadLibrary(patch)
  for (let seed = first; seed < first + SEARCHED_SEEDS_MAX; seed++) {
    const { violations } = await simulate(mutant, scenario, seed)
    // A mutant that merely throws says nothing about the guard.
    if (violations.every((violation) => violation.startsWith('unexpected error'))) continue
    expect((await simulate(library, scenario, seed)).violations, `seed ${seed} with the guard`).toEqual([])
    return
  }
  expect.fail(`no violation in ${SEARCHED_SEEDS_MAX} runs`)
})
