// Tests the simulation itself: with any one guard removed, it must find a violation of the guarantee that the guard
// upholds. The mutants run with HOLDFAST_SOAK=1.
import { availableParallelism } from 'node:os'
import { beforeAll, describe, expect, it } from 'vitest'
import { type MutantResult, runMutant } from './mutants.js'
import { mutations } from './mutations.js'

const SOAK = process.env.HOLDFAST_SOAK === '1'

/** Far more than it takes: each mutant has a limit of its own. */
const SLOWEST_MS = 900_000

if (SOAK)
  describe('with this guard taken away, the simulation finds a violation', () => {
    const results = new Map<string, MutantResult | Error>()

    beforeAll(async () => {
      const left = [...mutations]
      const work = async () => {
        for (let mutation = left.shift(); mutation !== undefined; mutation = left.shift())
          results.set(mutation.name, await runMutant(mutation).catch((error: Error) => error))
      }
      await Promise.all(Array.from({ length: Math.min(4, availableParallelism()) }, work))
    }, SLOWEST_MS)

    it.each(mutations)('$name: $guard', ({ name, expects, seeds }) => {
      const result = results.get(name)
      if (result === undefined || result instanceof Error) throw result ?? new Error(`${name} was not run`)
      const found = result.broken.filter((guarantee) => expects.includes(guarantee))
      expect(
        found,
        `${expects.join(' or ')} within ${seeds} seeds; the simulation said:\n${result.output}`,
      ).not.toEqual([])
    })
  })

it('names are unique', () => {
  expect(new Set(mutations.map(({ name }) => name)).size).toBe(mutations.length)
})
