import { mkdir, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { compare } from '../harness/compare.js'
import type { Figure, Result } from '../harness/result.js'
import { digits, table } from '../harness/table.js'
import { COMPARISON_PAGE, comparison } from '../publish/comparison.js'
import { PAGE, publish, rendered } from '../publish/files.js'
import { HEADLINES, headlines } from '../publish/headlines.js'

const machine = { cpu: 'Z80', cores: 2, memory: 2 ** 33, os: 'Linux', node: 'v20' }

const figure = (row: string, median: number, more: Partial<Figure> = {}): Figure => ({
  row,
  column: '1 in flight',
  unit: '×',
  median,
  min: median - 0.01,
  max: median + 0.01,
  ...more,
})

const result = (bench: string, own: number, rate = 12_345): Result => ({
  bench,
  when: '2030-01-02T03:04:05Z',
  machine,
  figures: [figure('raw', rate, { unit: '/s' }), figure('Holdfast', own), figure('peer', 0.9, { isAhead: own < 0.9 })],
  notes: [],
})

describe('a table', () => {
  it('has aligned columns with ranges, says where a peer is faster, and ends with the notes', () => {
    expect(table({ ...result('redis', 0.8), notes: ['A note.'] }).split('\n')).toEqual([
      '|          | 1 in flight                  |',
      '| -------- | ---------------------------- |',
      '| raw      | 12,300/s                     |',
      '| Holdfast | 0.80× (0.79–0.81)            |',
      '| peer     | **0.90× (0.89–0.91) faster** |',
      '',
      'A note.',
    ])
  })

  it('is split by title, so that rows of the same name stay apart', () => {
    const figures = [figure('Holdfast', 1, { table: 'lock' }), figure('Holdfast', 2, { table: 'hit' })]
    expect(table({ figures, notes: [] }).split('\n\n')).toEqual([
      expect.stringMatching(/^\| lock .*1\.00×/s),
      expect.stringMatching(/^\| hit .*2\.00×/s),
    ])
  })

  it('shows numbers in three significant digits', () => {
    expect([12345.6, 12.345, 0.012345, 0, 3].map(digits)).toEqual(['12,300', '12.3', '0.0123', '0', '3'])
  })
})

describe('two runs', () => {
  it('agree if all ratios are within 5 %, however fast the machine was', () => {
    const { text, agree } = compare(result('redis', 0.8), result('redis', 0.83, 99_000))
    expect(agree).toBe(true)
    expect(text).toContain('2 of 2 figures agree within 5 %.')
  })

  it('disagree if one ratio differs by more, or is missing', () => {
    const first = result('redis', 0.8)
    expect(compare(first, result('redis', 0.848))).toEqual({ agree: false, text: expect.stringContaining('**6.0 %**') })
    expect(compare(first, { ...first, figures: first.figures.slice(0, 2) }).agree).toBe(false)
  })

  it('of different benchmarks are refused', () => {
    expect(() => compare(result('redis', 0.8), result('etcd', 0.8))).toThrow('two benchmarks: redis and etcd')
  })
})

describe("the README's table", () => {
  const rowsOf = (text = '') =>
    text
      .split('\n')
      .filter((line) => line.startsWith('|'))
      .slice(2)
      .map((line) => line.split(/ *\| */).slice(2, -1))
  const rowsFor = (bench: string, figures: Figure[]) => rowsOf(headlines([{ ...result(bench, 1), figures }]))

  it('shows the fastest alternative, also if it beats Holdfast', () => {
    const others = [figure('slow', 0.4, { isAhead: false }), figure('fast', 4, { isAhead: true })]
    const figures = [figure('raw', 2_000, { unit: '/s' }), figure('Holdfast', 0.5), ...others]
    expect(rowsFor('postgres', figures)).toEqual([['1', '0.50×', '4.00× (fast)']])
  })

  it.each([
    { min: 1.1, max: 1.3, shown: '1.20× (peer; about equal)' },
    { min: 0.5, max: 2, shown: '1.20× (peer; about equal)' },
    { min: 1.11, max: 1.3, shown: '1.20× (peer)' },
  ])('shows $shown for a range of $min to $max beside one of 0.9 to 1.1', ({ min, max, shown }) => {
    const figures = [figure('Holdfast', 1, { min: 0.9, max: 1.1 }), figure('peer', 1.2, { min, max, isAhead: true })]
    expect(rowsFor('postgres', figures)).toEqual([['1', '1.00×', shown]])
  })

  it('says "about equal" if the range of Holdfast includes the baseline', () => {
    const fences = [
      figure('Postgres, by hand', 1_100, { column: 'new token', unit: '/s' }),
      figure('Postgres, transaction', 0.995, { column: 'new token' }),
    ]
    expect(rowsFor('fence', fences)[0]?.[2]).toBe('1.00× (Postgres, by hand; about equal)')
  })

  it('shows a fence beside its baseline, and waits in ms', () => {
    const fences = [
      figure('Postgres, by hand', 1_100, { column: 'new token', unit: '/s' }),
      figure('Postgres, admit', 0.3, { column: 'new token' }),
      figure('Postgres, transaction', 0.4, { column: 'new token' }),
    ]
    expect(rowsFor('fence', fences)).toEqual([['1', '0.40×', '1.00× (Postgres, by hand)']])
    const wait = (row: string, ms: number) => figure(row, ms, { column: 'p99 wait, ms', unit: '' })
    expect(
      rowsFor('redis-contention', [wait('Holdfast', 24.68), wait('BLPOP', 20), wait('redis-semaphore', 180)]),
    ).toEqual([['16', '24.7 ms', '20 ms (BLPOP), 180 ms (redis-semaphore)']])
  })

  it('finds Holdfast and an alternative in bench/results for every row', async () => {
    const [, text] = /bench:headlines-->([\s\S]*?)<!--/.exec((await rendered()).get('README.md') ?? '') ?? []
    expect(rowsOf(text).filter((cells) => !cells.includes(''))).toHaveLength(HEADLINES.length)
  })
})

describe('publishing', () => {
  it('rewrites the table of one benchmark, the headlines and the chart, and keeps all other text', async () => {
    const root = await mkdtemp(join(tmpdir(), 'holdfast-publish-'))
    onTestFinished(() => rm(root, { recursive: true }))
    const read = (path: string) => readFile(join(root, path), 'utf8')
    const block = (name: string, text = '') => `Before ${name}.\n<!--bench:${name}-->\n${text}<!--/bench-->\nAfter.\n`
    await mkdir(dirname(join(root, PAGE)), { recursive: true })
    await writeFile(join(root, PAGE), ['machine', 'redis', 'postgres', 'nats'].map((name) => block(name)).join(''))
    await writeFile(join(root, 'README.md'), block('headlines'))
    await writeFile(join(root, COMPARISON_PAGE), '')

    await publish(result('redis', 0.5), root)
    await publish(result('postgres', 0.4), root)
    await publish({ ...result('redis', 0.7), when: '2031-05-06T00:00:00Z' }, root)

    const place = 'with 2 cores (Z80), 8 GiB, Linux and Node v20'
    expect(await read(PAGE)).toBe(
      block('machine', `\nMeasured on 2030-01-02, ${place}. \`redis\`: on 2031-05-06, ${place}.\n\n`) +
        block('redis', `\n${table(result('redis', 0.7))}\n\n`) +
        block('postgres', `\n${table(result('postgres', 0.4))}\n\n`) +
        block('nats', '\nNot measured.\n\n'),
    )
    expect(await read('README.md')).toMatch(/\| A lock in Postgres \| 1 +\| 0\.40× +\| 0\.90× \(peer\) /)
    const bars = (await read('docs/reference/benchmarks.svg')).matchAll(/<rect class="(own|other)".* width="(\d+)"/g)
    expect([...bars].map(([, kind, width]) => `${kind} ${width}`)).toEqual(['own 189', 'other 243'])
  })

  it('counts the stale caches, and the passed fault tests among those that apply to a library', () => {
    const page = `## Locks

| | Holdfast | a | b |
| --- | --- | --- | --- |
| one | yes | in part | yes |
| two | yes | **no** | n/a |
| three | **no** | yes | n/a |
| four | n/a | yes | n/a |

## Caches

| library | race |
| --- | --- |
| holdfast | new |
| c | **old** |
| d | new |
`
    expect(comparison(page)?.replaceAll(/\[|\]\(.*?\)/g, '')).toMatch(
      /^Holdfast passes 2 of 3 fault tests.* best of 2 other lock libraries passes 1 of the 1 that apply to it\.\n.* 1 of 2 other caches/,
    )
  })

  it('has left the docs with exactly the figures in bench/results', async () => {
    for (const [path, text] of await rendered()) {
      expect(await readFile(new URL(`../../${path}`, import.meta.url), 'utf8'), path).toBe(text)
    }
  })
})
