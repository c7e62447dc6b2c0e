// How the CLI ends a command after `--timeout`, what happens to a scheduled run during a graceful shutdown, and the
// warnings that `holdfast schedule` prints.
import { writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

/** Logs its start, and then runs until the test creates the file `go`. */
const RUN_UNTIL_GO = 'echo start >> log; while [ ! -e go ]; do sleep 0.05; done'

const readLastRun = async (workspace: Workspace) =>
  JSON.parse((await runCliInProcess(workspace, 'show', 'k', '--json')).stdout).schedule.lastRun

const waitForLogLines = (workspace: Workspace, count: number) =>
  waitUntil(`the log has ${count} lines`, () => workspace.lines('log').length >= count)

it('run --timeout kills a command that ignores SIGTERM, releases the key, and exits with 124', async () => {
  const workspace = createWorkspace()
  const script = `trap '' TERM; ${RUN_UNTIL_GO}`
  const flags = ['--timeout', '300ms', '--grace', '100ms']

  const { code, stderr } = await workspace.holdfast('run', 'k', ...flags, '--', 'sh', '-c', script)

  expect(code).toBe(124)
  expect(stderr).toBe(
    'holdfast: COMMAND was terminated after its --timeout of 300ms: raise the timeout if it needs longer\n',
  )
  const nextRun = await workspace.holdfast('run', 'k', '--wait', '0s', '--timeout', '1h', '--', 'true')
  expect(nextRun).toMatchObject({ code: 0 })
})

it.each([['elect k'], ['schedule k --every 500ms']])(
  '%s --timeout terminates a hung command, and starts it again',
  async (args) => {
    const workspace = createWorkspace()

    const worker = workspace.start(...args.split(' '), '--timeout', '200ms', '--', 'sh', '-c', RUN_UNTIL_GO)

    await waitForLogLines(workspace, 2)
    await expect
      .poll(worker.stderr, { timeout: 30_000 })
      .toContain('COMMAND was terminated after its --timeout of 200ms')
  },
)

it.each([
  [0, 'ok', 0],
  [1, 'interrupted', 1],
])(
  'a scheduled run that exits with %i on shutdown has the outcome %s, and is reported as interrupted %i times',
  async (exitCode, outcome, reportCount) => {
    const workspace = createWorkspace()
    const script = `trap 'exit ${exitCode}' TERM; ${RUN_UNTIL_GO}`
    const flags = ['--every', '200ms', '--restart-interrupted', '--quiet']
    const scheduler = workspace.start('schedule', 'k', ...flags, '--', 'sh', '-c', script)
    await waitForLogLines(workspace, 1)

    scheduler.kill('SIGTERM')
    const { stderr } = await scheduler.exited

    expect(stderr.match(/was interrupted on .*: its process shut down/g) ?? []).toHaveLength(reportCount)
    expect(await readLastRun(workspace)).toMatchObject({ outcome })
  },
)

it('with --finish-on-shutdown, SIGINT followed by SIGTERM counts as one request, and the run finishes', async () => {
  const workspace = createWorkspace()
  const script = `trap 'echo usr2 >> log' USR2; ${RUN_UNTIL_GO}`
  const flags = ['--every', '200ms', '--finish-on-shutdown']
  const scheduler = workspace.start('schedule', 'k', ...flags, '--', 'sh', '-c', script)
  await waitForLogLines(workspace, 1)

  scheduler.kill('SIGINT')
  scheduler.kill('SIGTERM')
  // SIGUSR2 is always forwarded. Once the command logs it, holdfast has had time to handle the other signals.
  scheduler.kill('SIGUSR2')
  await waitForLogLines(workspace, 2)
  expect((await runCliInProcess(workspace, 'show', 'k')).stdout).toMatch(/^outcome +running$/m)

  writeFileSync(workspace.file('go'), '')
  expect((await scheduler.exited).code).toBe(0)
  expect(workspace.lines('log')).toEqual(['start', 'usr2'])
  expect((await readLastRun(workspace)).outcome).toBe('ok')
})

it('with --finish-on-shutdown, a second request to stop interrupts the run', async () => {
  const workspace = createWorkspace()
  const flags = ['--every', '200ms', '--finish-on-shutdown']
  const scheduler = workspace.start('schedule', 'k', ...flags, '--', 'sh', '-c', RUN_UNTIL_GO)
  await waitForLogLines(workspace, 1)

  // Signals within a second of the first one belong to the same request, so keep sending them.
  const signalTimer = setInterval(() => scheduler.kill('SIGTERM'), 300)
  await scheduler.exited.finally(() => clearInterval(signalTimer))

  expect((await readLastRun(workspace)).outcome).toBe('interrupted')
})

it('with --finish-on-shutdown, a run that fails during shutdown counts as failed, not interrupted', async () => {
  const workspace = createWorkspace()
  const script = `trap 'echo usr2 >> log' USR2; ${RUN_UNTIL_GO}; exit 3`
  const flags = ['--every', '200ms', '--finish-on-shutdown', '--restart-interrupted']
  const scheduler = workspace.start('schedule', 'k', ...flags, '--', 'sh', '-c', script)
  await waitForLogLines(workspace, 1)

  scheduler.kill('SIGINT')
  // Once the command logs the forwarded SIGUSR2, the shutdown has begun.
  scheduler.kill('SIGUSR2')
  await waitForLogLines(workspace, 2)
  writeFileSync(workspace.file('go'), '')
  const { code, stderr } = await scheduler.exited

  expect(code).toBe(0)
  expect((await readLastRun(workspace)).outcome).toBe('failed')
  expect(stderr).toMatch(/COMMAND exited with 3\nholdfast: to backfill this run: holdfast run-now .* --scheduled-for /)
  expect(stderr).not.toContain('was interrupted')
})

it("schedule prints the library's warning about an abandoned run only once", async () => {
  const workspace = createWorkspace()
  // The command kills itself on its first three starts, so the first run is abandoned. The fourth start is a new run.
  const script = 'echo start >> log; if [ $(wc -l < log) -le 3 ]; then kill -9 $$; fi'
  const flags = ['--every', '500ms', '--restart-interrupted']

  const scheduler = workspace.start('schedule', 'k', ...flags, '--', 'sh', '-c', script)
  await waitForLogLines(workspace, 4)

  await expect
    .poll(() => scheduler.stderr().match(/was abandoned.*\[HOLDFAST_RUN_GIVEN_UP\]/g), { timeout: 30_000 })
    .toHaveLength(1)
})
