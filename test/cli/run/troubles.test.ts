// `--timeout`, the end of a scheduled run at a shutdown, and the warnings that the command prints.
import { writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const UNTIL_GO = 'echo start >> log; while [ ! -e go ]; do sleep 0.05; done'
const lastRun = async (at: Workspace) =>
  JSON.parse((await runCliInProcess(at, 'show', 'k', '--json')).stdout).schedule.lastRun
const started = (at: Workspace, count = 1) => waitUntil('the command runs', () => at.lines('log').length >= count)

it('run --timeout kills a command that ignores SIGTERM, frees the key, and exits with 124', async () => {
  const at = createWorkspace()
  const script = `trap '' TERM; ${UNTIL_GO}`
  const { code, stderr } = await at.holdfast(
    'run',
    'k',
    '--timeout',
    '300ms',
    '--grace',
    '100ms',
    '--',
    'sh',
    '-c',
    script,
  )
  expect([code, stderr]).toEqual([
    124,
    'holdfast: COMMAND was terminated after its --timeout of 300ms: raise the timeout if it needs longer\n',
  ])
  expect(await at.holdfast('run', 'k', '--wait', '0s', '--timeout', '1h', '--', 'true')).toMatchObject({ code: 0 })
})

it.each([['elect k'], ['schedule k --every 500ms']])('%s --timeout ends a hung command, and goes on', async (words) => {
  const at = createWorkspace()
  const job = at.start(...words.split(' '), '--timeout', '200ms', '--', 'sh', '-c', UNTIL_GO)
  await started(at, 2)
  await expect.poll(job.stderr, { timeout: 30_000 }).toContain('COMMAND was terminated after its --timeout of 200ms')
})

it.each([
  [0, 'ok', 0],
  [1, 'interrupted', 1],
])('a run that exits with %i at a shutdown is %s, and is reported %i times', async (code, outcome, reports) => {
  const at = createWorkspace()
  const script = `trap 'exit ${code}' TERM; ${UNTIL_GO}`
  const job = at.start(
    'schedule',
    'k',
    '--every',
    '200ms',
    '--restart-interrupted',
    '--quiet',
    '--',
    'sh',
    '-c',
    script,
  )
  await started(at)
  job.kill('SIGTERM')
  const { stderr } = await job.exited
  expect(stderr.match(/was interrupted on .*: its process shut down/g) ?? []).toHaveLength(reports)
  expect(await lastRun(at)).toMatchObject({ outcome })
})

it('with --finish-on-shutdown, a run does not get a request that comes as two signals, and finishes', async () => {
  const at = createWorkspace()
  const script = `trap 'echo usr2 >> log' USR2; ${UNTIL_GO}`
  const job = at.start('schedule', 'k', '--every', '200ms', '--finish-on-shutdown', '--', 'sh', '-c', script)
  await started(at)
  job.kill('SIGINT')
  job.kill('SIGTERM')
  job.kill('SIGUSR2')
  await started(at, 2)
  expect((await runCliInProcess(at, 'show', 'k')).stdout).toMatch(/^outcome +running$/m)
  writeFileSync(at.file('go'), '')
  expect((await job.exited).code).toBe(0)
  expect([at.lines('log'), (await lastRun(at)).outcome]).toEqual([['start', 'usr2'], 'ok'])
})

it('with --finish-on-shutdown, a later request ends the run', async () => {
  const at = createWorkspace()
  const job = at.start('schedule', 'k', '--every', '200ms', '--finish-on-shutdown', '--', 'sh', '-c', UNTIL_GO)
  await started(at)
  const requests = setInterval(() => job.kill('SIGTERM'), 300)
  await job.exited.finally(() => clearInterval(requests))
  expect((await lastRun(at)).outcome).toBe('interrupted')
})

it('with --finish-on-shutdown, a run that fails by itself during the shutdown is failed, with its exit code', async () => {
  const at = createWorkspace()
  const script = `trap 'echo usr2 >> log' USR2; ${UNTIL_GO}; exit 3`
  const flags = ['--every', '200ms', '--finish-on-shutdown', '--restart-interrupted']
  const job = at.start('schedule', 'k', ...flags, '--', 'sh', '-c', script)
  await started(at)
  job.kill('SIGINT')
  job.kill('SIGUSR2')
  await started(at, 2)
  writeFileSync(at.file('go'), '')
  const { code, stderr } = await job.exited
  expect([code, (await lastRun(at)).outcome]).toEqual([0, 'failed'])
  expect(stderr).toMatch(/COMMAND exited with 3\nholdfast: to backfill this run: holdfast run-now .* --scheduled-for /)
  expect(stderr).not.toContain('was interrupted')
})

it("the library's warning for a run that was given up is printed once", async () => {
  const at = createWorkspace()
  const script = 'echo start >> log; if [ $(wc -l < log) -le 3 ]; then kill -9 $$; fi'
  const job = at.start('schedule', 'k', '--every', '500ms', '--restart-interrupted', '--', 'sh', '-c', script)
  await started(at, 4)
  await expect
    .poll(() => job.stderr().match(/was abandoned.*\[HOLDFAST_RUN_GIVEN_UP\]/g), { timeout: 30_000 })
    .toHaveLength(1)
})

it('a pattern that AWS reads differently still runs, with a warning', async () => {
  const job = createWorkspace().start('schedule', 'k', '0 12 * * ? *', '--', 'true')
  await waitUntil('the warning', () => job.stderr().includes('is ambiguous: AWS'))
  job.kill('SIGTERM')
})
