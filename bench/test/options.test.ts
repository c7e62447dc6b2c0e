import { readFile } from 'node:fs/promises'
import { describe, expect, it } from 'vitest'
import { runEach } from '../harness/all.js'
import type { Subject } from '../harness/benchmark.js'
import { check, load, names } from '../harness/catalogue.js'
import { readOptions, UsageError } from '../harness/options.js'
import { blockNames } from '../publish/blocks.js'
import { PAGE } from '../publish/files.js'
import { HEADLINE_BENCHES, HEADLINES } from '../publish/headlines.js'

describe('the command line', () => {
  it('takes a name and options', () => {
    expect(readOptions(['sqlite', '--peers', '--json', 'out.json', '--rounds', '7', '--seconds', '0.5'])).toEqual({
      name: 'sqlite',
      files: [],
      write: false,
      peers: true,
      json: 'out.json',
      rounds: 7,
      seconds: 0.5,
    })
    expect(readOptions([])).toEqual({
      name: undefined,
      files: [],
      write: false,
      peers: false,
      json: undefined,
      rounds: undefined,
      seconds: undefined,
    })
  })

  it('takes two files to compare, and --write with --peers', () => {
    expect(readOptions(['compare', 'a.json', 'b.json'])).toMatchObject({ name: 'compare', files: ['a.json', 'b.json'] })
    expect(readOptions(['all', '--peers', '--write'])).toMatchObject({ name: 'all', write: true })
  })

  it.each([
    ['a b'],
    ['--rounds 4'],
    ['--rounds 5.5'],
    ['--rounds x'],
    ['--seconds 0'],
    ['--seconds Infinity'],
    ['--seconds ='],
    ['--runs 5'],
    ['compare a.json'],
    ['all --json out.json'],
    ['headlines --json out.json'],
    ['redis --write'],
    ['redis --peers --write --seconds 0.1'],
  ])('refuses %s', (line) => {
    expect(() => readOptions(line.split(' '))).toThrow(UsageError)
  })
})

describe('the benchmarks', () => {
  it('all load, and each is on the benchmarks page, with no block repeated', async () => {
    for (const name of await names()) await expect(load(name)).resolves.toHaveProperty('title')
    const page = await readFile(new URL(`../../${PAGE}`, import.meta.url), 'utf8')
    const blocks = blockNames(page)
    expect(blocks).toEqual([...new Set(blocks)])
    const shown = new Set(blocks.map((name) => name.split(':')[0]))
    expect([...shown].sort()).toEqual([...(await names()), 'chart', 'machine'].sort())
  })

  it("have 21 rounds for the README's table, which has at most six rows", async () => {
    expect(HEADLINES.length).toBeLessThanOrEqual(6)
    for (const name of HEADLINE_BENCHES) expect((await load(name)).rounds, name).toBe(21)
  })

  it.each([
    ['two subjects of one name', { name: 'a' }],
    ['no subject c', { name: 'b', against: 'c' }],
  ])('are refused with %s', (message, second) => {
    const run = async () => ({})
    const having = (other: Subject) => ({
      title: 'x',
      seconds: 1,
      subjects: [
        { name: 'a', run },
        { ...other, run },
      ],
    })
    expect(() => check('x', having({ name: 'b', against: 'a' }))).not.toThrow()
    expect(() => check('x', having(second))).toThrow(message)
  })
})

describe('a run of all benchmarks', () => {
  it('goes on after one that fails and one that hangs, and names them', () => {
    const programs: Record<string, string> = {
      fails: 'process.exit(1)',
      works: '',
      hangs: 'setInterval(() => {}, 1_000)',
    }
    const argsOf = (name: string) => ['-e', `${programs[name]};`]
    expect(runEach(['fails', 'works', 'fails'], argsOf)).toEqual(['fails', 'fails'])
    expect(runEach(['hangs', 'hangs'], argsOf, 100)).toEqual(['hangs', 'hangs'])
  })
})
