// A test file belongs to a project by what it imports.
import { expect, it } from 'vitest'
import { isSimulation, projectOf } from './projects.js'

it.each([
  ['test/core/fifo.test.ts', 'unit'],
  ['test/cli/run/signals.test.ts', 'processes'],
  ['test/core/warnings.test.ts', 'unit-isolated'],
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

it.each(['prisma-model', 'model', 'mutations', 'simulation-clock'])('a file named %s is no simulation', (name) => {
  expect(isSimulation(`test/cache/${name}.test.ts`)).toBe(false)
})
