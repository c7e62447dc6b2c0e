// @module-tag servers
// `runConformance` and `checkConformance` must work with any test runner. Two tests run the suite from the built
// package under node:test. The stores' own conformance tests show that it runs under Vitest.
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { type ConformanceRunner, checkConformance, conformance, runConformance } from '../../../src/testing/index.js'
import { correctBehaviour, createNaiveTarget } from './naive-store.js'

const program = fileURLToPath(new URL('./with-node-test.mjs', import.meta.url))

function runUnderNodeTest(...args: string[]): Promise<{ code: unknown; output: string }> {
  return new Promise((resolve) => {
    execFile(process.execPath, ['--test-reporter=tap', program, ...args], (error, stdout, stderr) => {
      resolve({ code: error === null ? 0 : error.code, output: stdout + stderr })
    })
  })
}

/** Returns the functions that `runConformance` passes to a runner's `it`, for a target without `open` and `prune`. */
function collectTestFunctions(cases: typeof conformance) {
  const tests: Parameters<ConformanceRunner['it']>[1][] = []
  runConformance({
    describe: (_, declare) => declare(),
    it: (_, test) => tests.push(test),
    name: 'without open and prune',
    cases,
    create() {
      const { store, passMs } = createNaiveTarget(correctBehaviour)
      return { store, passMs }
    },
  })
  return tests
}

describe('runConformance', () => {
  it('under node:test, a correct store passes, and cases that need a missing open or prune are skipped', async () => {
    const { code, output } = await runUnderNodeTest()

    const skippedCount = conformance.filter(({ needs }) =>
      needs?.some((need) => need === 'open' || need === 'prune'),
    ).length
    expect(output).toContain(`# pass ${conformance.length - skippedCount}\n`)
    expect(output).toContain(`# skipped ${skippedCount}\n`)
    expect(output).toContain('# fail 0\n')
    expect(code).toBe(0)
  })

  it('under node:test, a store that accepts every renewal fails the run, with the case and the reason', async () => {
    const { code, output } = await runUnderNodeTest('broken')

    expect(code).toBe(1)
    expect(output).toMatch(/not ok \d+ - G4-no-renewal-after-expiry/)
    expect(output).toMatch(/the renewal of claim a should be lost \(expired\)/)
  })

  it('the test functions have no parameter, which Jest and Mocha would treat as a done callback', async () => {
    const tests = collectTestFunctions(conformance)

    expect(new Set(tests.map((test) => test.length))).toEqual(new Set([0]))
    for (const test of tests) await test()
  })

  it.each([
    ['an object, as in node:test', {}],
    ['a function, as in Vitest', () => {}],
  ])('a case that does not apply is skipped if the test context is %s', async (_, context) => {
    const skipReasons: string[] = []
    const [test] = collectTestFunctions(conformance.filter(({ needs }) => needs?.includes('open')))

    await test?.(Object.assign(context, { skip: (reason: string) => skipReasons.push(reason) }))

    expect(skipReasons).toEqual(['does not apply: the target is missing open'])
  })
})

describe('checkConformance', () => {
  it('checkConformance reports inapplicable cases and a failing factory as results, instead of rejecting', async () => {
    const { open: _, prune: __, ...minimalTarget } = createNaiveTarget(correctBehaviour)
    const results = await checkConformance(
      () => minimalTarget,
      conformance.filter(({ needs }) => needs?.includes('prune')),
    )
    expect(new Set(results.map(({ outcome }) => outcome))).toEqual(new Set(['not applicable']))

    const [result] = await checkConformance(() => Promise.reject(new Error('no server')), conformance.slice(0, 1))
    expect(result).toMatchObject({ outcome: 'failed', error: { message: 'no server' } })
  })
})
