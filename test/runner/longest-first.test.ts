// The order in which test files start.
import { expect, it } from 'vitest'
import type { TestSpecification, Vitest } from 'vitest/node'
import { LongestFirst } from './longest-first.js'
import { ROOT, testFiles } from './projects.js'

it('all isolated files start before the files that share a worker, whatever their durations', async () => {
  const files = testFiles().map((file, index) => ({
    moduleId: `${ROOT}${file}`,
    project: { config: { isolate: index % 2 === 0 } },
  }))
  const sorted = await new LongestFirst({} as Vitest).sort(files as TestSpecification[])
  const isIsolated = sorted.map(({ project }) => project.config.isolate)
  expect(isIsolated.indexOf(false)).toBe(isIsolated.lastIndexOf(true) + 1)
})
