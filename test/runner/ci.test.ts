// @module-tag isolated
// CI must run every step of the full test run. These tests run .ci/run with a fake `npm` that only prints its
// arguments, and work out which steps those arguments select.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { planOf } from '../../scripts/test/plan.js'
import { DEFAULT, REST, STAGES, STEPS } from '../../scripts/test/steps.js'
import { ROOT, stepOf, testFiles } from './projects.js'

const workflow = readFileSync(join(ROOT, '.github/workflows/ci.yml'), 'utf8')
const workflowJobs = [...workflow.matchAll(/\{ part: (\w+)(?:, shard: (\S+))? \}/g)]
const workflowParts = [...new Set(workflowJobs.map(([, part = '']) => part))]

/**
 * Returns a plan for each call of npm. A plan maps each step to its selected files, and an empty list means all files.
 * `stepsOnThisNode` ran with an unchanged PATH, and so without the versions that CI installs.
 */
function runCi(parts: readonly string[], npmExitCode = 0) {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ci-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))

  // Prints its PATH to file descriptor 3. Installing CI's versions always succeeds, so the tests decide the exit code.
  const fakeNpm = `#!/bin/sh\necho "$PATH" >&3\necho "$@"\n[ "$3" = ci-versions ] || exit ${npmExitCode}\n`
  writeFileSync(join(folder, 'npm'), fakeNpm, { mode: 0o755 })

  const env = { PATH: `${folder}:${process.env.PATH}` }
  const { status, stdout, stderr, output } = spawnSync(join(ROOT, '.ci/run'), parts, {
    env,
    encoding: 'utf8',
    stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
  })

  const pathByCommand = String(output[3]).split('\n')
  const commands = stdout.split('\n').filter(Boolean)
  // The runner's arguments follow `test --`.
  const plans = commands.map((command) => planOf(command.split(' ').slice(2)))
  const stepsOnThisNode = plans.filter((_, i) => pathByCommand[i] === env.PATH).flatMap((plan) => [...plan.keys()])
  return { status, stderr, plans, stepsOnThisNode }
}

it.each<[string, string[][]]>([
  ['the jobs of the workflow together run', workflowParts.map((part) => [part])],
  ['.ci/run without an argument runs', [[]]],
])('%s each step of the full run once, with all its files', (_, jobs) => {
  const plans = jobs.flatMap((parts) => runCi(parts).plans)

  for (const name of [...DEFAULT, ...REST]) {
    const plansWithAllFiles = plans.filter((plan) => plan.get(name)?.length === 0)
    expect(plansWithAllFiles.length, name).toBe(1)
  }
})

it('the workflow has one job for each shard of the integration tests', () => {
  const shards = workflowJobs.filter(([, part]) => part === 'integration').map(([, , shard]) => shard)

  expect(shards).toEqual(shards.map((_, i) => `${i + 1}/${shards.length}`))
})

it('every test file belongs to a step that .ci/run runs with all its files', () => {
  const { plans } = runCi([])
  const isRunInFull = (step: string) => plans.some((plan) => plan.get(step)?.length === 0)

  expect(testFiles().filter((file) => !isRunInFull(stepOf(file)))).toEqual([])
})

it.each([{ parts: [] }, { parts: ['default'] }])(
  '.ci/run with the parts $parts starts with npm test, and stays on the same Node for types, unit tests and essentials',
  ({ parts }) => {
    const { status, stderr, plans, stepsOnThisNode } = runCi(parts)

    expect(stderr).toBe('')
    expect(status).toBe(0)
    expect(plans[0]).toEqual(planOf([]))
    expect(stepsOnThisNode).toEqual(expect.arrayContaining(['unit', 'unit-isolated', 'source-types', 'essentials']))
  },
)

it.each([{ parts: [] }, { parts: ['integration'] }])(
  '.ci/run with the parts $parts installs a newer Node and newer servers, and switches to them',
  ({ parts }) => {
    const { stepsOnThisNode } = runCi(parts)

    expect(stepsOnThisNode).toContain('ci-versions')
    expect(stepsOnThisNode).not.toContain('integration')
  },
)

it('.ci/run builds exactly once, whichever parts it runs', () => {
  for (const parts of [[], ...workflowParts.map((part) => [part])])
    expect(runCi(parts).plans.filter((plan) => plan.has('build')).length, String(parts)).toBe(1)
})

it.each(workflowParts)('.ci/run %s fails if its tests fail', (part) => {
  expect(runCi([part], 1).status).toBe(1)
})

it.each(['integraton', '--rest', ''])(
  '.ci/run with the unknown part "%s" runs nothing, and lists the valid parts',
  (part) => {
    const stderr = `.ci/run has no part "${part}". Its parts are: ${workflowParts.join(' ')}\n`

    // 64 is the conventional exit code for a usage error.
    expect(runCi(['default', part])).toEqual({ status: 64, stderr, plans: [], stepsOnThisNode: [] })
  },
)

it('each step starts after the steps that it needs have finished, as a clean checkout requires', () => {
  // Stages run one after the other. The lanes of a stage run concurrently, and the steps of a lane run in order.
  for (const [stageIndex, stage] of STAGES.entries()) {
    for (const lane of stage) {
      for (const [index, name] of lane.entries()) {
        const needs = STEPS.find((step) => step.name === name)?.needs ?? []
        const finishedSteps = [...STAGES.slice(0, stageIndex).flat(2), ...lane.slice(0, index)]
        expect(finishedSteps, name).toEqual(expect.arrayContaining([...needs]))
      }
    }
  }
})
