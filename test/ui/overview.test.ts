// Which problems and rows the list shows when there are many.
import { expect, it } from 'vitest'
import type { ProblemName } from '../../src/tasks/health/problem-names.js'
import { firstOfEachKind, foldProblems } from '../../src/ui/overview.js'
import type { Row, RowKind } from '../../src/ui/views.js'

const problemsOf = (name: ProblemName, ...keys: string[]) => keys.map((key) => ({ name, key, detail: '' }))

it('problems are folded only if they have one name, and their keys agree up to the first colon', () => {
  const lines = foldProblems([
    ...problemsOf('Run failed', 'sync:b:1', 'sync', 'syncs:1', 'sync:a', 'mail:1', 'mail:2', 'report', 'report-2'),
    ...problemsOf('Run missed', 'sync:a'),
  ])
  expect(lines.map(({ name, key, fold }) => [name, fold?.prefix ?? key, fold?.problems.map(({ key }) => key)])).toEqual(
    [
      ['Run failed', 'sync:', ['sync:a', 'sync:b:1']],
      ['Run failed', 'sync', undefined],
      ['Run failed', 'syncs:1', undefined],
      ['Run failed', 'mail:', ['mail:1', 'mail:2']],
      ['Run failed', 'report', undefined],
      ['Run failed', 'report-2', undefined],
      ['Run missed', 'sync:a', undefined],
    ],
  )
})

it.each<[Partial<Record<RowKind, number>>, Partial<Record<RowKind, number>>]>([
  [
    { schedule: 2_000, partition: 1, lease: 3 },
    { schedule: 96, partition: 1, lease: 3 },
  ],
  [
    { leader: 200, schedule: 2_000, partition: 10, lease: 10_000 },
    { leader: 30, schedule: 30, partition: 10, lease: 30 },
  ],
  [{ lease: 101 }, { lease: 100 }],
])('of the rows %j, the list has the first %j in their order', (all, shown) => {
  const rowsOf = (counts: typeof all) =>
    Object.entries(counts).flatMap(([kind, length]) => Array.from({ length }, (_, n) => ({ kind, key: `${n}` }) as Row))
  expect(firstOfEachKind(rowsOf(all), 100)).toEqual(rowsOf(shown))
})
