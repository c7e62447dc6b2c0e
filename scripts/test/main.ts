// Runs the steps of `npm test`. A failed step stops only the steps that need it.
//
//   npm test                     everything
//   npm test -- quick            the steps that need no server
//   npm test -- lint types       the named steps, and the steps that they need
//   npm test -- --list           the names of the steps
//   npm test -- --soak           also mutants and the cache's model, and fault tests for minutes instead of seconds
//   npm test -- --record         also writes the times by which test files are ordered
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../../test/runner/projects.js'
import type { Summary } from '../../test/runner/summary.js'
import { Job } from './job.js'
import { lastLines } from './last-lines.js'
import { QUICK, STAGES, type Step } from './steps.js'

const FLAGS = ['--list', '--soak', '--record']
const LONG_FILE_SECONDS = 45

const steps = STAGES.flat()
const words = process.argv.slice(2)
const named = words.filter((word) => !FLAGS.includes(word)).flatMap((word) => (word === 'quick' ? QUICK : [word]))
const kind = { ci: Boolean(process.env.CI), soak: words.includes('--soak') }
if (kind.soak) process.env.HOLDFAST_SOAK = '1'

if (words.includes('--list')) {
  for (const { name, about, onlyIn } of steps) {
    const when = onlyIn === undefined ? '' : ` (when named, or with ${onlyIn === 'ci' ? 'CI set' : '--soak'})`
    console.log(`${name.padEnd(12)} ${about}${when}`)
  }
  console.log(`${'quick'.padEnd(12)} ${QUICK.join(' and ')}`)
  process.exit(0)
}
const unknown = named.filter((name) => !steps.some((step) => step.name === name))
if (unknown.length > 0) {
  console.error(`no such step: ${unknown.join(', ')} (--list names them)`)
  process.exit(64)
}

const usual = steps.filter(({ onlyIn }) => onlyIn === undefined || kind[onlyIn]).map(({ name }) => name)
const chosen = new Set(named.length > 0 ? named : usual)
for (const name of chosen) for (const need of steps.find((step) => step.name === name)?.needs ?? []) chosen.add(need)

const total: Summary = { passed: 0, failed: [], errors: [], unmet: [], seconds: {} }
const unsuccessful = new Set<string>()
for (const stage of STAGES) {
  const ready = stage.filter((step) => chosen.has(step.name) && canRun(step))
  const jobs = await Promise.all(ready.map((step, index) => runStep(step, index === 0)))
  for (const { output } of jobs.slice(1)) process.stdout.write(output)
}
if (words.includes('--record')) recordSeconds()
const { text, ok } = lastLines(total, kind.ci)
// Processes that a failed test has left behind must not keep this one alive.
process.stdout.write(`${text}\n`, () => process.exit(ok ? 0 : 1))

function canRun({ name, needs = [] }: Step): boolean {
  const lacking = needs.find((need) => unsuccessful.has(need))
  if (lacking === undefined) return true
  console.log(`\n== ${name} cannot run without ${lacking}`)
  unsuccessful.add(name)
  return false
}

async function runStep({ name, about, run }: Step, isShown: boolean): Promise<Job> {
  const job = new Job(name, isShown)
  const startMs = performance.now()
  job.print(`\n== ${name}: ${about}\n`)
  await run(job)
  job.print(`== ${name} took ${Math.round((performance.now() - startMs) / 1_000)} s\n`)
  const { passed, failed, errors, unmet, seconds } = job.summary
  total.passed += passed
  total.failed.push(...failed)
  total.errors.push(...errors)
  total.unmet.push(...unmet)
  Object.assign(total.seconds, seconds)
  if (failed.length > 0) unsuccessful.add(name)
  return job
}

function recordSeconds(): void {
  const long = Object.entries(total.seconds)
    .filter(([, seconds]) => seconds >= LONG_FILE_SECONDS)
    .sort(([, a], [, b]) => b - a)
    .map(([file, seconds]) => [file, Math.round(seconds)])
  writeFileSync(join(ROOT, 'test/runner/seconds.json'), `${JSON.stringify(Object.fromEntries(long), null, 2)}\n`)
}
