// Checks the rules of the cache exhaustively in small models. Each rule has a control without it, which has to
// fail; a limit shows what the cache does not promise. Add a scenario before you change a rule.
import { readdirSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { explore, type Model, type Violation } from './explore.js'

interface Scenario {
  readonly title: string
  readonly model: Model
  readonly violations: readonly Violation[]
  /** Runs only in a soak. */
  readonly slow?: true
}

const files = readdirSync(new URL('scenarios', import.meta.url)).map((file) => file.replace('.mjs', ''))

describe.each(files)('model of %s', async (file) => {
  const { default: scenarios }: { default: Scenario[] } = await import(`./scenarios/${file}.mjs`)
  for (const { title, model, violations, slow } of scenarios) {
    if (slow && process.env.HOLDFAST_SOAK !== '1') continue
    it(title, { timeout: 600_000 }, () => {
      const found = explore(model, violations)
      expect(new Set(found.keys()), [...found.values()].join('\n')).toEqual(new Set(violations))
    })
  }
})
