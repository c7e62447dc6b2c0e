// Runs .ci/run with an npm that only prints its arguments, and compares the chosen steps with the full run.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { planOf } from '../../scripts/test/plan.js'
import { STAGES, STEPS } from '../../scripts/test/steps.js'
import { ROOT } from './projects.js'

const workflow = readFileSync(join(ROOT, '.github/workflows/ci.yml'), 'utf8')
const matrix = /part: \[(.*)\]/.exec(workflow)?.[1]?.split(', ') ?? []

function runCi(parts: readonly string[], npmExitCode = 0) {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-ci-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  // Installing Node always succeeds, so that the tests decide the exit code.
  const npm = `#!/bin/sh\necho "$@"\n[ "$3" = node ] || exit ${npmExitCode}\n`
  writeFileSync(join(folder, 'npm'), npm, { mode: 0o755 })
  const env = { PATH: `${folder}:${process.env.PATH}` }
  const { status, stdout, stderr } = spawnSync(join(ROOT, '.ci/run'), parts, { env, encoding: 'utf8' })
  const commands = stdout.split('\n').filter(Boolean)
  // The runner's arguments follow `test --`.
  return { status, stderr, plans: commands.map((command) => planOf(command.split(' ').slice(2))) }
}

it('the jobs of the workflow together run each step of the full run once, with all its files', () => {
  const plans = matrix.flatMap((part) => runCi([part]).plans)
  for (const { name } of STEPS.filter(({ size }) => size === 'default' || size === 'full')) {
    const wholeRuns = plans.filter((plan) => plan.get(name)?.length === 0)
    expect(wholeRuns.length, name).toBe(1)
  }
})

it('.ci/run without an argument runs npm test, installs Node, and runs all other steps in one command', () => {
  expect(runCi([])).toEqual({ status: 0, stderr: '', plans: [planOf([]), planOf(['node']), planOf(['--rest'])] })
})

it.each(matrix)('.ci/run %s fails if its tests fail', (part) => {
  expect(runCi([part], 1).status).toBe(1)
})

it.each(['integraton', '--rest', ''])(
  '.ci/run with the unknown part "%s" runs nothing, and names the parts',
  (part) => {
    const stderr = `.ci/run has no part "${part}". Its parts are: ${matrix.join(' ')}\n`
    expect(runCi(['default', part])).toEqual({ status: 64, stderr, plans: [] })
  },
)

it('each step starts after the steps that it needs have ended, as a clean checkout requires', () => {
  for (const [stageIndex, stage] of STAGES.entries()) {
    for (const lane of stage) {
      for (const [index, { name, needs = [] }] of lane.entries()) {
        const ended = [...STAGES.slice(0, stageIndex).flat(2), ...lane.slice(0, index)].map((step) => step.name)
        expect(ended, name).toEqual(expect.arrayContaining([...needs]))
      }
    }
  }
})
