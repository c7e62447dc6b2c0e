// The cases of the store and the fence on all drivers: node:sqlite under a newer Node, the others here.
import { spawnSync } from 'node:child_process'
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'
import { beforeAll, describe, it } from 'vitest'
import type { SqliteDatabaseClass } from '../../../src/stores/sqlite/index.js'
import { busyCases } from './driver/busy-cases.js'
import { clockOffsetCases } from './driver/clock-offset-cases.js'
import { healingCases } from './driver/healing-cases.js'
import { expectClientsInstalled, loadDriver, NEWER_NODE_PATH } from './drivers.js'
import { fenceCases } from './fence/fence-cases.js'
import { runCase } from './harness.js'
import { fastPathCases } from './leases/fast-path-cases.js'
import { pruningCases } from './leases/pruning-cases.js'
import { storeCases } from './leases/store-cases.js'

const suites = [
  ['store', storeCases],
  ['refused as busy', busyCases],
  ['fence', fenceCases],
  ['healing', healingCases],
  ['offset', clockOffsetCases],
  ['pruning', pruningCases],
  ['fast path', fastPathCases],
] as const

describe.each(['libsql', '@photostructure/sqlite', 'better-sqlite3'] as const)('%s', (name) => {
  let Database: SqliteDatabaseClass
  beforeAll(async () => {
    Database = await loadDriver(name)
  })
  describe.each(suites)('%s', (_, cases) => {
    it.each(cases.map((one) => [one.name, one] as const))('%s', (_name, one) => runCase(one, Database))
  })
})

describe('node:sqlite', () => {
  const failures = new Map<string, string>()
  beforeAll(() => {
    expectClientsInstalled()
    const program = fileURLToPath(new URL('./run-cases.ts', import.meta.url))
    const loader = createRequire(import.meta.url).resolve('tsx')
    const args = ['--no-warnings', '--import', loader, program, 'node:sqlite']
    const { stdout, stderr, status } = spawnSync(NEWER_NODE_PATH, args, { encoding: 'utf8' })
    if (status !== 0) throw new Error(`the cases did not run: ${stderr}`)
    for (const [name, failure] of JSON.parse(stdout) as [string, string][]) failures.set(name, failure)
  })
  describe.each(suites)('%s', (suite, cases) => {
    it.each(cases.map((one) => [one.name] as const))('%s', (name) => {
      const failure = failures.get(`${suite} ${name}`)
      if (failure === undefined) throw new Error('the case did not run')
      if (failure !== '') throw new Error(failure)
    })
  })
})
