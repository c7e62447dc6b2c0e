// Each promise of docs/guarantees.md is checked by something: conformance cases, the simulation, or tests that name it.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, it } from 'vitest'
import { conformance } from '../src/testing/index.js'
import { mutations } from './testing/simulation/mutations.js'

const root = fileURLToPath(new URL('..', import.meta.url))

const numbers = Array.from({ length: 13 }, (_, i) => `G${i + 1}`)
const read = (path: string) => readFileSync(join(root, path), 'utf8')
const cites = (text: string, number: string) => new RegExp(`\\b${number}\\b`).test(text)

const files = execFileSync('git', ['ls-files', 'src', 'test'], { cwd: root, encoding: 'utf8' }).split('\n')
const checkers = files.filter((path) => /simulation\/checkers\/(?!index|store-view)[a-z-]+\.ts$/.test(path))
/** Test files that name a guarantee, but for those that the other lines speak of. */
const tests = files.filter((path) => /^test\/.+\/.*\.ts$/.test(path) && !/\/(conformance|simulation)\//.test(path))

const evidence = (number: string) => ({
  'Conformance cases': conformance.filter(({ guarantee }) => guarantee === number).map(({ id }) => id),
  'Checkers of the simulation': checkers
    .filter((path) => read(path).includes(`guarantee: '${number}'`))
    .map((path) => basename(path, '.ts')),
  'Mutations found by the simulation': mutations
    .filter(({ expects }) => expects.includes(number))
    .map(({ name }) => name),
  Tests: tests.filter((path) => cites(read(path), number)),
})

it('every guarantee has something that stands behind it', () => {
  const bare = numbers.filter((number) => Object.values(evidence(number)).flat().length === 0)
  expect(bare).toEqual([])
})

it('the page of guarantees has a row for each', () => {
  const page = read('docs/guarantees.md')
  expect(numbers.filter((number) => !page.includes(`| ${number} |`))).toEqual([])
})
