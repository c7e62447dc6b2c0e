// Runs the cases on one driver outside the test runner, for example `run-cases.ts node:sqlite` under a newer Node.
// Prints a JSON list with the title and the error of each case. The error is '' if the case passed.

import { busyCases } from './driver/busy-cases.js'
import { clockOffsetCases } from './driver/clock-offset-cases.js'
import { deletedLogCases } from './driver/deleted-log-cases.js'
import { healingCases } from './driver/healing-cases.js'
import { type DriverName, loadDriver } from './drivers.js'
import { fenceCases } from './fence/fence-cases.js'
import { runCase } from './harness.js'
import { fastPathCases } from './leases/fast-path-cases.js'
import { pruningCases } from './leases/pruning-cases.js'
import { storeCases } from './leases/store-cases.js'

const Database = await loadDriver(process.argv[2] as DriverName)

// A failed case can leave pending calls, which reject when its stores are closed. Only the first failure counts.
process.on('unhandledRejection', () => {})

const results: [title: string, failure: string][] = []
for (const [suite, cases] of [
  ['store', storeCases],
  ['BUSY errors', busyCases],
  ['fence', fenceCases],
  ['table repair', healingCases],
  ['deleted log', deletedLogCases],
  ['clock offset', clockOffsetCases],
  ['pruning', pruningCases],
  ['fast path', fastPathCases],
] as const) {
  for (const testCase of cases) {
    const failure = await Promise.resolve(runCase(testCase, Database)).then(
      () => '',
      (error) => (error instanceof Error ? (error.stack ?? error.message) : String(error)),
    )
    results.push([`${suite} ${testCase.name}`, failure])
  }
}
console.log(JSON.stringify(results))
