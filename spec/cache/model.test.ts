// @module-tag soak/spec
// Checks the cache's design rules exhaustively, in small models that do not run the library's code. Add a scenario
// before you change a rule. There are three kinds of scenario:
//
// - An ordinary scenario shows that a rule holds in every interleaving.
// - A "control" removes the rule and must find a violation, which proves that the model can detect the bug.
// - A "limit" must also find a violation, and shows what the cache does not promise.
import { readdirSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { explore, type Model, type Violation } from './explore.js'

interface Scenario {
  readonly title: string
  readonly model: Model
  /** The kinds of violation that the checker must find. Empty if the rule must hold. */
  readonly violations: readonly Violation[]
  /** Runs only in a soak. */
  readonly slow?: true
}

const topics = readdirSync(new URL('scenarios', import.meta.url)).map((fileName) => fileName.replace('.mjs', ''))

describe.each(topics)('model of %s', async (topic) => {
  const { default: scenarios }: { default: Scenario[] } = await import(`./scenarios/${topic}.mjs`)
  for (const { title, model, violations, slow } of scenarios) {
    if (slow && process.env.HOLDFAST_SOAK !== '1') continue

    it(title, { timeout: 600_000 }, () => {
      const tracesByViolation = explore(model, violations)

      // The failure message shows the steps that led to each violation.
      expect(new Set(tracesByViolation.keys()), [...tracesByViolation.values()].join('\n')).toEqual(new Set(violations))
    })
  }
})
