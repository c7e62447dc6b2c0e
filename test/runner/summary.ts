// A reporter that writes what `npm test` needs for its last lines into the file that HOLDFAST_TEST_SUMMARY names.
import { writeFileSync } from 'node:fs'
import { relative } from 'node:path'
import type { Reporter, TestCase, TestModule, TestSuite } from 'vitest/node'
import type { Requirement } from '../servers/programs.js'
import { ROOT } from './projects.js'

export interface Summary {
  passed: number
  /** The file of each failed test. */
  readonly failed: string[]
  /** The first errors of each file, with their places. */
  readonly errors: string[]
  /** One entry for each test that could not run. A file that could not load counts as one test. */
  readonly unmet: { readonly file: string; readonly missing: Requirement }[]
  readonly seconds: Record<string, number>
}

const ERRORS_PER_FILE = 5

export default class SummaryReporter implements Reporter {
  /** The ids of the tests that a filter or a condition leaves out. They would not run with their server either. */
  readonly #leftOut = new Set<string>()

  onTestModuleCollected(module: TestModule): void {
    for (const { id, options } of module.children.allTests()) if (options.mode === 'skip') this.#leftOut.add(id)
  }

  /** Prints the errors of a file at once. The default reporter prints them only when the whole run has ended. */
  onTestModuleEnd(module: TestModule): void {
    for (const error of errorsOf(module)) console.log(error)
  }

  onTestRunEnd(modules: readonly TestModule[]): void {
    const summary: Summary = { passed: 0, failed: [], errors: modules.flatMap(errorsOf), unmet: [], seconds: {} }
    for (const module of modules) {
      const file = relative(ROOT, module.moduleId)
      const tests = [...module.children.allTests()]
      for (const task of tests.length > 0 ? tests : [module]) {
        if (this.#leftOut.has(task.id)) continue
        const missing = missingFor(task)
        const state = task.type === 'test' ? task.result().state : task.state()
        if (missing !== undefined) summary.unmet.push({ file, missing })
        else if (state === 'passed') summary.passed++
        else if (state === 'failed') summary.failed.push(file)
      }
      const hookFailed = [module, ...module.children.allSuites()].some(
        (suite) => suite.errors().length > 0 && missingFor(suite) === undefined,
      )
      if (hookFailed && !summary.failed.includes(file)) summary.failed.push(file)
      summary.seconds[file] = Math.max(summary.seconds[file] ?? 0, module.diagnostic().duration / 1_000)
    }
    writeFileSync(String(process.env.HOLDFAST_TEST_SUMMARY), JSON.stringify(summary))
  }
}

function errorsOf(module: TestModule): string[] {
  const suites = [module, ...module.children.allSuites()].filter((suite) => missingFor(suite) === undefined)
  const errors = [
    ...suites.flatMap((suite) => suite.errors().map((error) => ({ title: 'outside a test', error }))),
    ...[...module.children.allTests('failed')].flatMap((test) =>
      (test.result().errors ?? []).map((error) => ({ title: test.fullName, error })),
    ),
  ]
  return errors.slice(0, ERRORS_PER_FILE).map(({ title, error: { message, diff = '', stacks = [] } }) => {
    const line = stacks.find((frame) => frame.file === module.moduleId)?.line ?? ''
    return `failed in ${relative(ROOT, module.moduleId)}:${line} (${title}): ${`${message}\n${diff}`.slice(0, 2_000)}`
  })
}

function missingFor(task: TestCase | TestSuite | TestModule): Requirement | undefined {
  return task.meta().missing ?? (task.type === 'module' ? undefined : missingFor(task.parent))
}
