// Each test file is assigned to a Vitest project, based on its path and on the code that it loads.
import { expect, it } from 'vitest'
import { isSimulation, loads, projectOf, stripComments } from './projects.js'

it.each([
  ['test/core/fifo.test.ts', 'unit'],
  ['test/cli/run/signals.test.ts', 'processes'],
  ['test/cache/adapters/typeorm-sqlite.test.ts', 'processes'],
  ['test/core/warnings.test.ts', 'unit-isolated'],
  ['test/cache/async-slot.test.ts', 'unit-isolated'],
  ['test/stores/kubernetes/driver/auth-failures.test.ts', 'unit'],
  ['test/tasks/schedule/cron.test.ts', 'unit-isolated'],
  ['test/tasks/schedule/cron-search.test.ts', 'unit-isolated'],
  ['test/stores/redis/leases/conformance.test.ts', 'essentials'],
  ['test/everyday/rolling-deploy.test.ts', 'essentials-alone'],
  ['test/stores/redis/leases/store.test.ts', 'stores'],
  ['test/protocol/model/model.test.ts', 'simulations'],
  ['test/tasks/simulation.test.ts', 'simulations'],
  ['spec/cache/model.test.ts', 'spec'],
])('%s belongs to the project %s', (file, project) => {
  expect(projectOf(file)).toBe(project)
})

it.each(['prisma-model', 'model', 'mutations', 'simulation-clock'])(
  'a file named %s is not classified as a simulation',
  (name) => {
    expect(isSimulation(`test/cache/${name}.test.ts`)).toBe(false)
  },
)

it('a word in a comment does not affect how a file is classified', () => {
  // This comment is the file's only mention of a hotel. The brackets keep the pattern from matching itself.
  const wordInComment = /h[o]tel/

  expect(loads('test/runner/projects.test.ts', wordInComment, /projects\.ts$/)).toBe(false)
})

it.each([
  ['a line comment', 'run() // the process', 'run() '],
  ['a comment with an apostrophe', "// the store's clock\nrun('a')", "\nrun('a')"],
  ['a doc comment', '/**\n * the process\n */\nrun()', '\nrun()'],
  ['a URL', 'connect(`redis://localhost`, run)', 'connect(`redis://localhost`, run)'],
  ['slashes in a string', "log('a // b', ' /* ', run) /* c */", "log('a // b', ' /* ', run) "],
])('stripping comments keeps exactly the code around %s', (_, source, code) => {
  expect(stripComments(source)).toBe(code)
})
