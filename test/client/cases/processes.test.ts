// Runs the cases about whole processes. The built client passes each, and the naive client fails each.
import { describe, expect, it } from 'vitest'
import { holdfastOnlyProcessCases, processCases } from './processes.js'

describe.concurrent('cases of processes', () => {
  for (const { title, run } of [...processCases, ...holdfastOnlyProcessCases]) it(title, () => run('holdfast'))

  for (const { title, run, naive } of processCases) {
    it(`a naive client fails: ${title}`, () => expect(run('naive')).rejects.toThrow(naive))
  }
})
