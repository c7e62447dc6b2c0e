// @module-tag soak/random
// Runs the cases of the SQLite store and fence on every driver. node:sqlite needs a newer Node, so its cases run in a
// child process (run-cases.ts), and the tests here report the results.
import { spawnSync } from 'node:child_process'
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'
import { beforeAll, describe, it } from 'vitest'
import type { SqliteDatabaseClass } from '../../../src/stores/sqlite/index.js'
import { busyCases } from './driver/busy-cases.js'
import { clockOffsetCases } from './driver/clock-offset-cases.js'
import { deletedLogCases } from './driver/deleted-log-cases.js'
import { healingCases } from './driver/healing-cases.js'
import { expectClientsInstalled, loadDriver, NEWER_NODE_PATH } from './drivers.js'
import { fenceCases } from './fence/fence-cases.js'
import { runCase } from './harness.js'
import { fastPathCases } from './leases/fast-path-cases.js'
import { pruningCases } from './leases/pruning-cases.js'
import { storeCases } from './leases/store-cases.js'

// run-cases.ts has the same list, and its labels must match these.
const suites = [
  ['store', storeCases],
  ['BUSY errors', busyCases],
  ['fence', fenceCases],
  ['table repair', healingCases],
  ['deleted log', deletedLogCases],
  ['clock offset', clockOffsetCases],
  ['pruning', pruningCases],
  ['fast path', fastPathCases],
] as const

describe.each(['libsql', '@photostructure/sqlite', 'better-sqlite3'] as const)('%s', (driverName) => {
  let Database: SqliteDatabaseClass
  beforeAll(async () => {
    Database = await loadDriver(driverName)
  })

  describe.each(suites)('%s', (_, cases) => {
    it.each(cases.map((testCase) => [testCase.name, testCase] as const))('%s', (_name, testCase) =>
      runCase(testCase, Database),
    )
  })
})

describe('node:sqlite', () => {
  /** Maps the title of each case to its error, or to '' if it passed. */
  const failures = new Map<string, string>()
  beforeAll(() => {
    expectClientsInstalled()
    const program = fileURLToPath(new URL('./run-cases.ts', import.meta.url))
    const loader = createRequire(import.meta.url).resolve('tsx')
    const args = ['--no-warnings', '--import', loader, program, 'node:sqlite']

    const { stdout, stderr, status } = spawnSync(NEWER_NODE_PATH, args, { encoding: 'utf8' })
    if (status !== 0) throw new Error(`the cases did not run: ${stderr}`)

    for (const [title, failure] of JSON.parse(stdout) as [string, string][]) failures.set(title, failure)
  })

  describe.each(suites)('%s', (suite, cases) => {
    it.each(cases.map((testCase) => [testCase.name] as const))('%s', (caseName) => {
      const failure = failures.get(`${suite} ${caseName}`)
      if (failure === undefined) throw new Error('the case did not run')
      if (failure !== '') throw new Error(failure)
    })
  })
})
