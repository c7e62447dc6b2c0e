// Runs the cases on one driver outside the test runner: `run-cases.ts node:sqlite` under a Node that has it. Prints for
// each case its name and what went wrong, as JSON.

import { busyCases } from './driver/busy-cases.js'
import { clockOffsetCases } from './driver/clock-offset-cases.js'
import { healingCases } from './driver/healing-cases.js'
import { type DriverName, loadDriver } from './drivers.js'
import { fenceCases } from './fence/fence-cases.js'
import { runCase } from './harness.js'
import { fastPathCases } from './leases/fast-path-cases.js'
import { pruningCases } from './leases/pruning-cases.js'
import { storeCases } from './leases/store-cases.js'

const Database = await loadDriver(process.argv[2] as DriverName)
// A case that fails leaves calls behind, which fail in turn when its stores are closed: only the first failure counts.
process.on('unhandledRejection', () => {})

const results: [string, string][] = []
for (const [suite, cases] of [
  ['store', storeCases],
  ['refused as busy', busyCases],
  ['fence', fenceCases],
  ['healing', healingCases],
  ['offset', clockOffsetCases],
  ['pruning', pruningCases],
  ['fast path', fastPathCases],
] as const) {
  for (const one of cases) {
    const failure = await Promise.resolve(runCase(one, Database)).then(
      () => '',
      (error) => (error instanceof Error ? (error.stack ?? error.message) : String(error)),
    )
    results.push([`${suite} ${one.name}`, failure])
  }
}
console.log(JSON.stringify(results))
