// The suite under node's own test runner, from the built package. That it runs under vitest, the other tests here show.
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { type ConformanceRunner, checkConformance, conformance, runConformance } from '../../../src/testing/index.js'
import { correctBehaviour, createNaiveTarget } from './naive-store.js'

const program = fileURLToPath(new URL('./with-node-test.mjs', import.meta.url))

function run(...args: string[]): Promise<{ code: unknown; output: string }> {
  return new Promise((resolve) => {
    execFile(process.execPath, ['--test-reporter=tap', program, ...args], (error, stdout, stderr) => {
      resolve({ code: error === null ? 0 : error.code, output: stdout + stderr })
    })
  })
}

/** The functions that `runConformance` passes to a runner's `it`. */
function declaredTests(cases: typeof conformance) {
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
  it('runs under node:test, and skips what the target cannot be asked for', async () => {
    const { code, output } = await run()
    const skipped = conformance.filter((one) => one.needs?.some((need) => need === 'open' || need === 'prune')).length
    expect(output).toContain(`# pass ${conformance.length - skipped}\n`)
    expect(output).toContain(`# skipped ${skipped}\n`)
    expect([code, output.includes('# fail 0\n')]).toEqual([0, true])
  })

  it('fails under node:test when the store is wrong', async () => {
    const { code, output } = await run('broken')
    expect(code).toBe(1)
    expect(output).toMatch(/not ok \d+ - G4-no-renewal-after-expiry/)
    expect(output).toMatch(/the renewal of claim a should be lost \(expired\)/)
  })

  it('declares tests without a parameter, which Jest and Mocha would take for a callback to wait for', async () => {
    const tests = declaredTests(conformance)
    expect(new Set(tests.map((test) => test.length))).toEqual(new Set([0]))
    for (const test of tests) await test()
  })

  it.each([
    ['an object, as in node:test', {}],
    ['a function, as in Vitest', () => {}],
  ])('marks a case that does not apply as skipped if the context is %s', async (_, context) => {
    const reasons: string[] = []
    const [test] = declaredTests(conformance.filter(({ needs }) => needs?.includes('open')))
    await test?.(Object.assign(context, { skip: (reason: string) => reasons.push(reason) }))
    expect(reasons).toEqual(['does not apply: the target is missing open'])
  })
})

describe('checkConformance', () => {
  it('checkConformance returns the result of each case, and never rejects', async () => {
    const { open: _, prune: __, ...poor } = createNaiveTarget(correctBehaviour)
    const results = await checkConformance(
      () => poor,
      conformance.filter((one) => one.needs?.includes('prune')),
    )
    expect(new Set(results.map(({ outcome }) => outcome))).toEqual(new Set(['not applicable']))
    const [first] = await checkConformance(() => Promise.reject(new Error('no server')), conformance.slice(0, 1))
    expect(first).toMatchObject({ outcome: 'failed', error: { message: 'no server' } })
  })
})
