// `LongestFirst` decides the order in which test files start, and divides them among the shards of CI.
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
  // The first file that shares a worker comes right after the last isolated one.
  expect(isIsolated.indexOf(false)).toBe(isIsolated.lastIndexOf(true) + 1)
})

it('two shards together run each file once per project, in whichever order their machines find the files', async () => {
  const files = ['servers', 'mysql'].flatMap((name) =>
    testFiles().map((file) => ({ moduleId: `${ROOT}${file}`, project: { name, config: { isolate: true } } })),
  ) as TestSpecification[]
  const selectShard = (index: number, foundFiles: TestSpecification[]) =>
    new LongestFirst({ config: { shard: { index, count: 2 } } } as Vitest).shard(foundFiles)

  const firstShard = await selectShard(1, files)
  const secondShard = await selectShard(2, [...files].reverse())

  expect(firstShard).toHaveLength(files.length / 2)
  expect(secondShard).toHaveLength(files.length / 2)
  expect(new Set([...firstShard, ...secondShard]).size).toBe(files.length)
})
