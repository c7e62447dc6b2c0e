// A Vitest reporter that writes the data for the final summary of `npm test` to the file in HOLDFAST_TEST_SUMMARY.
import { writeFileSync } from 'node:fs'
import { relative } from 'node:path'
import type { Reporter, TestCase, TestModule, TestSuite } from 'vitest/node'
import type { Requirement } from '../servers/programs.js'
import { ROOT } from './projects.js'

export interface Summary {
  passed: number
  /** The file of each failed test. */
  readonly failed: string[]
  /** The first errors of each file, with their locations. */
  readonly errors: string[]
  /** One entry for each test that could not run. A file that could not load counts as one test. */
  readonly unmet: { readonly file: string; readonly missing: Requirement }[]
  /** The duration of each file. */
  readonly seconds: Record<string, number>
}

const ERRORS_PER_FILE = 5

export default class SummaryReporter implements Reporter {
  /** The ids of the tests that a filter or a condition leaves out. They would not run with their server either. */
  readonly #excludedIds = new Set<string>()

  onTestModuleCollected(module: TestModule): void {
    for (const { id, options } of module.children.allTests()) if (options.mode === 'skip') this.#excludedIds.add(id)
  }

  /** Prints the errors of a file immediately. The default reporter prints them only when the whole run has ended. */
  onTestModuleEnd(module: TestModule): void {
    for (const error of formatErrors(module)) console.log(error)
  }

  onTestRunEnd(modules: readonly TestModule[]): void {
    const summary: Summary = { passed: 0, failed: [], errors: modules.flatMap(formatErrors), unmet: [], seconds: {} }
    for (const module of modules) {
      const file = relative(ROOT, module.moduleId)
      const tests = [...module.children.allTests()]

      for (const task of tests.length > 0 ? tests : [module]) {
        if (this.#excludedIds.has(task.id)) continue
        const missing = findMissingRequirement(task)
        const state = task.type === 'test' ? task.result().state : task.state()
        if (missing !== undefined) summary.unmet.push({ file, missing })
        else if (state === 'passed') summary.passed++
        else if (state === 'failed') summary.failed.push(file)
      }

      const hookFailed = [module, ...module.children.allSuites()].some(
        (suite) => suite.errors().length > 0 && findMissingRequirement(suite) === undefined,
      )
      if (hookFailed && !summary.failed.includes(file)) summary.failed.push(file)

      summary.seconds[file] = Math.max(summary.seconds[file] ?? 0, module.diagnostic().duration / 1_000)
    }

    writeFileSync(String(process.env.HOLDFAST_TEST_SUMMARY), JSON.stringify(summary))
  }
}

function formatErrors(module: TestModule): string[] {
  const suites = [module, ...module.children.allSuites()].filter((suite) => findMissingRequirement(suite) === undefined)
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

/** A test inherits the missing requirement of its suite or file. */
function findMissingRequirement(task: TestCase | TestSuite | TestModule): Requirement | undefined {
  return task.meta().missing ?? (task.type === 'module' ? undefined : findMissingRequirement(task.parent))
}
