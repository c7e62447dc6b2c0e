// Every test file runs in one of the three sizes.
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { planOf } from '../../scripts/test/plan.js'
import { STEPS } from '../../scripts/test/steps.js'
import { conformance } from '../../src/testing/index.js'
import { CONFORMANCE, ESSENTIALS, loads, ROOT, SQL_FENCES, testFiles } from './projects.js'
import { QUICK_CASES, readsSoak, SIZES, sizeOf, soakPartOf } from './sizes.js'

const files = testFiles()

it('the runner knows every test file of the repository, except those that the examples run themselves', () => {
  const tracked = execFileSync('git', ['ls-files', '*.test.*'], { cwd: ROOT, encoding: 'utf8' }).trim().split('\n')
  expect(tracked.filter((file) => !files.includes(file) && !/^(examples|test\/clients)\//.test(file))).toEqual([])
})

it.each(Object.entries(SIZES))('exactly one step runs the project %s, in the size %s', (project, size) => {
  const steps = STEPS.filter(({ projects }) => projects?.includes(project))
  expect(steps.map((step) => step.size)).toEqual([size])
})

it('a part of the soak runs each file that only the soak runs, or that does more in a soak', () => {
  const inSoak = files.filter(readsSoak)
  expect(inSoak.filter((file) => soakPartOf(file) === undefined)).toEqual([])
})

it('npm test builds, lints, and runs the unit tests, the stores and the SQL fences', () => {
  expect([...planOf([]).keys()].sort()).toEqual(['build', 'lint', 'servers', 'sql-fences', 'stores-quick', 'unit'])
})

it('the conformance cases of npm test check exclusion, tokens and expiry even on a store without optional features', () => {
  const cases = conformance.filter(({ id, needs = [] }) => QUICK_CASES.test(id) && needs.length === 0)
  expect(new Set(cases.map(({ guarantee }) => guarantee))).toEqual(new Set(['G1', 'G2', 'G4']))
})

it('npm test runs conformance cases on every store', () => {
  for (const store of readdirSync(`${ROOT}/src/stores`).filter((name) => name !== 'shared')) {
    const file = `test/stores/${store}/leases/conformance.test.ts`
    expect(CONFORMANCE.includes(file) || sizeOf(file) === 'default', store).toBe(true)
  }
})

it('npm test checks that the patches of the mutants apply', () => {
  expect(sizeOf('test/patches.test.ts')).toBe('default')
})

it('the files that are listed by name exist, and load no package of test/clients', () => {
  const listed = [...ESSENTIALS, ...SQL_FENCES]
  expect(listed.filter((file) => !files.includes(file))).toEqual([])
  expect(listed.filter((file) => loads(file, /clients\/node_modules/))).toEqual([])
})
