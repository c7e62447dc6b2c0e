// Every test file runs in one of the three sizes.
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { STEPS } from '../../scripts/test/steps.js'
import { ESSENTIALS, loads, ROOT, testFiles } from './projects.js'
import { readsSoak, SIZES, sizeOf, soakPartOf } from './sizes.js'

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
  const inSoak = files.filter((file) => sizeOf(file) === 'soak' || readsSoak(file))
  expect(inSoak.filter((file) => soakPartOf(file) === undefined)).toEqual([])
})

it('npm test runs the conformance suite of every store', () => {
  for (const store of readdirSync(`${ROOT}/src/stores`).filter((name) => name !== 'shared')) {
    expect(sizeOf(`test/stores/${store}/leases/conformance.test.ts`), store).toBe('default')
  }
})

it('npm test checks that the patches of the mutants apply', () => {
  expect(sizeOf('test/patches.test.ts')).toBe('default')
})

it('the files that npm test lists exist, and load no package of test/clients', () => {
  expect(ESSENTIALS.filter((file) => !files.includes(file))).toEqual([])
  expect(ESSENTIALS.filter((file) => loads(file, /clients\/node_modules/))).toEqual([])
})
