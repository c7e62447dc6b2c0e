// Every test file must run in `npm test`, in the full run or in the soak. These tests also pin down what `npm test`,
// the smallest of the three, covers.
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

it.each(Object.entries(SIZES))('exactly one step runs the project %s, as part of the %s run', (project, size) => {
  const steps = STEPS.filter(({ projects }) => projects?.includes(project))

  expect(steps.map((step) => step.size)).toEqual([size])
})

it('every file that reads HOLDFAST_SOAK belongs to a part of the soak', () => {
  const soakFiles = files.filter(readsSoak)

  expect(soakFiles.filter((file) => soakPartOf(file) === undefined)).toEqual([])
})

it("npm test builds, lints, checks the source's types, and runs the unit tests, the stores and the SQL fences", () => {
  const steps = [...planOf([]).keys()].sort()

  expect(steps).toEqual(['build', 'lint', 'servers', 'source-types', 'sql-fences', 'stores-quick', 'unit'])
})

it('the conformance cases of npm test check exclusion, tokens and expiry even on a store without optional features', () => {
  const cases = conformance.filter(({ id, needs = [] }) => QUICK_CASES.test(id) && needs.length === 0)

  // Mutual exclusion (G1), increasing tokens (G2) and final expiry (G4), as in docs/guarantees.md.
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

it('the files listed in ESSENTIALS and SQL_FENCES exist, and load no package of test/clients', () => {
  const listed = [...ESSENTIALS, ...SQL_FENCES]

  expect(listed.filter((file) => !files.includes(file))).toEqual([])
  expect(listed.filter((file) => loads(file, /clients\/node_modules/))).toEqual([])
})
