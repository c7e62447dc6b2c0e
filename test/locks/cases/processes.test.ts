// @module-tag servers
// @module-tag soak/mutants
// Runs the cases of processes.ts. The built client must pass each one. A deliberately naive client must fail for
// the stated reason, which proves that the case can detect its bug.
import { describe, expect, it } from 'vitest'
import { holdfastOnlyProcessCases, processCases } from './processes.js'

describe.concurrent('a client in a real process', () => {
  for (const { title, run } of [...processCases, ...holdfastOnlyProcessCases]) it(title, () => run('holdfast'))

  for (const { title, run, naive } of processCases) {
    it(`a naive client fails: ${title}`, { tags: 'soak-only' }, () => expect(run('naive')).rejects.toThrow(naive))
  }
})
