// Runs the steps of `npm test`. A failed step stops only the steps that need it. plan.ts has the usage.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { COMPILE_CACHE } from '../../test/runner/fast-start.js'
import { ROOT } from '../../test/runner/projects.js'
import type { Summary } from '../../test/runner/summary.js'
import { Job } from './job.js'
import { lastLines } from './last-lines.js'
import { LISTING, type Plan, planOf, USAGE, UsageError } from './plan.js'
import { STAGES, STEPS, type Step } from './steps.js'

/** `--record` stores only the durations of test files that take at least this long. */
const LONG_FILE_SECONDS = 15
const EXIT_USAGE = 64

const LEFT_OUT = `This was the short run. It left out:
  the isolated unit tests, and on real servers the other conformance cases, the features and the CLI
    to run them, before a pull request: .ci/run default
  the other clients, ORMs, topologies, fault tests, simulations, examples, packages and the types of tests
    to run all of the above: npm test -- --full`

const args = process.argv.slice(2)
if (args.includes('--list') || args.includes('--help')) {
  console.log(LISTING)
  process.exit(0)
}
const plan = readPlan()
if (args.includes('--soak')) process.env.HOLDFAST_SOAK = '1'
process.env.NODE_COMPILE_CACHE ??= COMPILE_CACHE

const total: Summary = { passed: 0, failed: [], errors: [], unmet: [], seconds: {} }
const failedOrSkippedSteps = new Set<string>()
const stepSeconds = new Map<string, number>()
for (const stage of STAGES) {
  const lanes = stage.map((lane) => lane.filter((name) => plan.has(name))).filter((lane) => lane.length > 0)
  const outputs = await Promise.all(lanes.map((lane, index) => runLane(lane, index === 0)))
  // The first lane has already printed its output while it ran.
  for (const output of outputs.slice(1)) process.stdout.write(output)
}

stepSeconds.set('in all', process.uptime())
if (args.includes('--record')) recordSeconds()
const advice = args.length === 0 ? LEFT_OUT : undefined
const { text, ok } = lastLines(total, Boolean(process.env.CI), { stepSeconds, advice })
// Processes that a failed test has left behind must not keep this one alive.
process.stdout.write(`${text}\n`, () => process.exit(ok ? 0 : 1))

function readPlan(): Plan {
  try {
    return planOf(args)
  } catch (error) {
    if (!(error instanceof UsageError)) throw error
    console.error(`${error.message}\n\n${USAGE}`)
    process.exit(EXIT_USAGE)
  }
}

/** Runs the steps in order, and returns their combined output. */
async function runLane(names: readonly string[], isShown: boolean): Promise<string> {
  const steps = names.flatMap((name) => STEPS.filter((step) => step.name === name))
  let output = ''
  for (const step of steps) if (canRun(step)) output += (await runStep(step, isShown)).output
  return output
}

function canRun({ name, needs }: Step): boolean {
  const failed = needs.find((need) => failedOrSkippedSteps.has(need))
  if (failed === undefined) return true
  console.log(`\n== ${name} cannot run without ${failed}`)
  failedOrSkippedSteps.add(name)
  return false
}

async function runStep({ name, about, run }: Step, isShown: boolean): Promise<Job> {
  const job = new Job(name, isShown)
  const startedAtMs = performance.now()
  job.print(`\n== ${name}: ${about}\n`)
  await run(job, plan.get(name) ?? [])
  stepSeconds.set(name, (performance.now() - startedAtMs) / 1_000)

  const { passed, failed, errors, unmet, seconds } = job.summary
  total.passed += passed
  total.failed.push(...failed)
  total.errors.push(...errors)
  total.unmet.push(...unmet)
  Object.assign(total.seconds, seconds)
  if (failed.length > 0) failedOrSkippedSteps.add(name)
  return job
}

function recordSeconds(): void {
  const longFiles = Object.entries(total.seconds)
    .filter(([, seconds]) => seconds >= LONG_FILE_SECONDS)
    .sort(([, a], [, b]) => b - a)
    .map(([file, seconds]) => [file, Math.round(seconds)])
  writeFileSync(join(ROOT, 'test/runner/seconds.json'), `${JSON.stringify(Object.fromEntries(longFiles), null, 2)}\n`)
}
