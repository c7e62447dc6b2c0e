// How `npm run bench` gets from its command line to running benchmarks: it parses the options, loads and validates the
// benchmarks, and runs each in its own process.
import { readFile } from 'node:fs/promises'
import { describe, expect, it } from 'vitest'
import { runEach } from '../harness/all.js'
import type { Subject } from '../harness/benchmark.js'
import { check, load, names } from '../harness/catalogue.js'
import { readOptions, UsageError } from '../harness/options.js'
import { blockNames } from '../publish/blocks.js'
import { MAINTAINERS_PAGE, PAGE } from '../publish/files.js'

describe('the command line of the benchmarks', () => {
  it('parses the name and options of a benchmark, and has defaults for all of them', () => {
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

  it('accepts compare with two files, and --write together with --peers', () => {
    expect(readOptions(['compare', 'a.json', 'b.json'])).toMatchObject({ name: 'compare', files: ['a.json', 'b.json'] })
    expect(readOptions(['all', '--peers', '--write'])).toMatchObject({ name: 'all', write: true })
  })

  it.each([
    ['a b'], // two benchmarks
    ['--rounds 4'], // the minimum is 5
    ['--rounds 5.5'],
    ['--rounds x'],
    ['--seconds 0'],
    ['--seconds Infinity'],
    ['--seconds ='],
    ['--runs 5'], // an unknown option
    ['compare a.json'],
    ['all --json out.json'], // --json stores the result of a single benchmark
    ['headlines --json out.json'],
    ['redis --write'], // published results need --peers
    ['redis --peers --write --seconds 0.1'], // published results need the default duration
  ])('rejects "%s" with a UsageError', (commandLine) => {
    expect(() => readOptions(commandLine.split(' '))).toThrow(UsageError)
  })
})

describe('the catalogue of benchmarks', () => {
  it('every benchmark loads and appears on the benchmarks page or in bench/README.md, and no block is repeated', async () => {
    for (const name of await names()) await expect(load(name)).resolves.toHaveProperty('title')

    const read = (path: string) => readFile(new URL(`../../${path}`, import.meta.url), 'utf8')
    // Each page describes the machines of its own tables.
    const blocks = blockNames(`${await read(PAGE)}${await read(MAINTAINERS_PAGE)}`).filter((name) => name !== 'machine')
    expect(blocks).toEqual([...new Set(blocks)])

    // A block is named after its benchmark, with an optional suffix after a colon. The chart is the exception.
    const shownNames = new Set(blocks.map((name) => name.split(':')[0]))
    expect([...shownNames].sort()).toEqual([...(await names()), 'chart'].sort())
  })

  it.each([
    ['two subjects of one name', { name: 'a' }],
    ['no subject c', { name: 'b', against: 'c' }],
  ])('check() throws for a benchmark that has %s', (message, invalidSubject) => {
    const run = async () => ({})
    const benchmarkWith = (secondSubject: Subject) => ({
      title: 'x',
      seconds: 1,
      subjects: [
        { name: 'a', run },
        { ...secondSubject, run },
      ],
    })

    expect(() => check('x', benchmarkWith({ name: 'b', against: 'a' }))).not.toThrow()
    expect(() => check('x', benchmarkWith(invalidSubject))).toThrow(message)
  })
})

describe('runEach', () => {
  it('continues after a benchmark that fails or times out, and returns the names of those benchmarks', () => {
    const programs: Record<string, string> = {
      fails: 'process.exit(1)',
      works: '',
      hangs: 'setInterval(() => {}, 1_000)',
    }
    // The semicolon keeps the argument of -e from being empty.
    const nodeArgs = (name: string) => ['-e', `${programs[name]};`]
    const timeoutMs = 100

    expect(runEach(['fails', 'works', 'fails'], nodeArgs)).toEqual(['fails', 'fails'])
    expect(runEach(['hangs', 'hangs'], nodeArgs, timeoutMs)).toEqual(['hangs', 'hangs'])
  })
})
