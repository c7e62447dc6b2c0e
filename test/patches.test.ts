// A mutant removes a guard by replacing its text. Only the soak runs the mutants, so this file checks in every run that
// their patches still apply. After you edit a guard's line, give its mutation the new text.
import { expect, it } from 'vitest'
import { readPatchedSource } from './cache/simulation/library.js'
import { mutations as ofCache } from './cache/simulation/mutations.js'
import { MUTATIONS as ofTasks } from './tasks/mutations.js'
import { mutations as ofLocks } from './testing/simulation/mutations.js'
import { applyPatches } from './testing/simulation/patches.js'

it.each(ofLocks)('the patch $name in test/testing/simulation/mutations applies exactly once', (mutation) => {
  expect(() => applyPatches(mutation)).not.toThrow()
})

it.each(ofTasks)(
  'the patch for "%s" in test/tasks/mutations.ts applies exactly once',
  (name, _scenario, _rule, file, find, replace) => {
    expect(() => applyPatches({ name, file, find, replace })).not.toThrow()
  },
)

it.each(ofCache)('the patch for $guard in test/cache/simulation/mutations.ts applies exactly once', ({ patch }) => {
  expect(() => readPatchedSource(patch)).not.toThrow()
})
