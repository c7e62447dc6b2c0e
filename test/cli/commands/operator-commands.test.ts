// An operator's commands for schedules and elections, on a SQLite file: `check`, `ls` and `show` report problems and
// runs, and `run-now`, `pause`, `resume` and `forget` act on them.
import { expect, it } from 'vitest'
import { rerunCommand } from '../../../src/tasks/schedule/rerun-command.js'
import { parseWithShell } from '../../core/shell-arguments.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

/** So rare that a job runs only when a test requests it. */
const ON_LEAP_DAYS = '0 0 29 2 *'

it('check, ls and show report a failing job, and pause, run-now and resume act on it', async () => {
  const workspace = createWorkspace()
  const noTasks = expect.stringMatching(/^no problems, 0 tasks seen\. If you use .* check the store URL/)
  expect(await runCliInProcess(workspace, 'check')).toMatchObject({ code: 0, stdout: noTasks })

  // While its worker is running, the job cannot be forgotten.
  const worker = workspace.start('schedule', 'job', '* * * * * *', '--holder', 'a', '--', 'sh', '-c', 'exit 3')
  await waitUntil('a run has failed', () => worker.stderr().includes('exited with 3'))
  await waitUntil('check reports a problem', async () => (await runCliInProcess(workspace, 'check')).code === 1)
  expect(await runCliInProcess(workspace, 'forget', 'job')).toMatchObject({
    code: 75,
    stderr: expect.stringContaining('in use by a'),
  })
  worker.kill('SIGTERM')
  await worker.exited

  // The failure is still reported after the worker has exited.
  const check = await runCliInProcess(workspace, 'check', '--json')
  const command = expect.stringMatching(/^holdfast run-now job --scheduled-for \S+Z$/)
  const problem = { name: 'Run failed', key: 'job', detail: expect.stringContaining('COMMAND exited with 3'), command }
  const { problems, taskCount } = JSON.parse(check.stdout)
  expect(check.code).toBe(1)
  expect(problems[0]).toEqual(problem)
  expect(taskCount).toBe(1)
  expect((await runCliInProcess(workspace, 'check')).stdout).toMatch(
    /\n +holdfast run-now job --scheduled-for \S+Z\n.*\nRun failed: fix .*run-now; the job must be safe to run twice/s,
  )
  expect((await runCliInProcess(workspace, 'ls')).stdout).toMatch(/^PROBLEM +KEY +DETAIL\nRun failed +job /)

  // The failure of a paused job does not count as a problem.
  expect(await runCliInProcess(workspace, 'pause', 'job')).toMatchObject({ code: 0, stdout: 'job is paused\n' })
  expect(await runCliInProcess(workspace, 'check')).toMatchObject({ code: 0, stdout: 'no problems, 1 task seen\n' })

  // The pending request serves the second one too.
  for (const _ of [1, 2]) expect((await runCliInProcess(workspace, 'run-now', 'job')).code).toBe(0)
  const { stdout } = await runCliInProcess(workspace, 'show', 'job')
  expect(stdout).toContain('schedule     * * * * * * (UTC)\n')
  expect(stdout).toMatch(/^next run +paused for \d+ \w+; a requested run has waited/m)
  expect(stdout).toMatch(/^\S+Z +failed .* a +COMMAND exited with 3$/m)

  expect(await runCliInProcess(workspace, 'resume', 'job')).toMatchObject({ code: 0, stdout: 'job was resumed\n' })
})

it('run-now --retry repeats the failed run for its scheduled time, or says that none is left to retry', async () => {
  const workspace = createWorkspace()
  const startWorker = (script: string) => workspace.start('schedule', 'job', ON_LEAP_DAYS, '--', 'sh', '-c', script)
  const waitUntilShown = (pattern: RegExp) =>
    waitUntil(`show prints ${pattern}`, async () =>
      pattern.test((await runCliInProcess(workspace, 'show', 'job')).stdout),
    )
  const stop = (worker: ReturnType<typeof startWorker>) => {
    worker.kill('SIGTERM')
    return worker.exited
  }

  // One worker registers the schedule, and the next one fails the requested run.
  const firstWorker = startWorker('true')
  await waitUntilShown(/^schedule /m)
  await stop(firstWorker)
  await runCliInProcess(workspace, 'run-now', 'job')
  const failingWorker = startWorker('echo $HOLDFAST_SCHEDULED_FOR >> runs; exit 3')
  await waitUntilShown(/\(requested\) +failed/)
  await stop(failingWorker)

  const [scheduledFor] = workspace.lines('runs')
  expect((await runCliInProcess(workspace, 'show', 'job')).stdout).toContain(
    `  holdfast run-now job --scheduled-for ${scheduledFor}\nCaution: the job must be safe`,
  )
  expect((await runCliInProcess(workspace, 'show', 'job')).stdout).toMatch(/^failures +1$/m)

  // No worker is running, so the first retry is still pending when the second one is requested.
  const retry = () => runCliInProcess(workspace, 'run-now', 'job', '--retry')
  expect(await retry()).toMatchObject({
    code: 0,
    stdout: expect.stringContaining(`requested a retry of job for ${scheduledFor}`),
  })
  expect(await retry()).toMatchObject({ code: 0, stdout: expect.stringContaining('no retry was added') })
  await waitUntilShown(/; a retry of \S+Z has waited/)

  startWorker('echo $HOLDFAST_SCHEDULED_FOR >> runs')
  await waitUntilShown(/\(retry\) +ok/)
  expect(workspace.lines('runs')).toEqual([scheduledFor, scheduledFor])
  expect(await retry()).toMatchObject({ code: 1, stderr: expect.stringContaining('"job" has nothing to retry') })
})

it('run-now --scheduled-for backfills a run, and refuses a second request, a repeat and invalid times', async () => {
  const workspace = createWorkspace()
  const startWorker = () =>
    workspace.start('schedule', "a's job", ON_LEAP_DAYS, '--', 'sh', '-c', 'echo $HOLDFAST_SCHEDULED_FOR >> runs')
  const firstWorker = startWorker()
  await waitUntil('the schedule is registered', async () =>
    /^schedule /m.test((await runCliInProcess(workspace, 'show', "a's job")).stdout),
  )
  firstWorker.kill('SIGTERM')
  await firstWorker.exited

  const requestRun = (...args: string[]) => runCliInProcess(workspace, 'run-now', "a's job", '--scheduled-for', ...args)
  const usageError = (text: string) => ({ code: 64, stderr: expect.stringContaining(text) })
  expect(await requestRun('2999-01-01T00:00Z')).toMatchObject(usageError('--scheduled-for must not be in the future'))
  expect(await requestRun('2024-02-29T00:00')).toMatchObject(usageError('with a zone'))
  expect(await requestRun('2024-02-29T00:00Z', '--retry')).toMatchObject(usageError('cannot be used with'))

  // In the command that Holdfast suggests, a key that looks like an option is still read as the key.
  expect((await runCliInProcess(workspace, ...parseWithShell(rerunCommand('--retry', 1)))).stderr).toContain(
    'has no schedule "--retry"',
  )

  const scheduledFor = '2024-02-29T00:00:00.000Z'
  expect((await requestRun('2024-02-29T01:00+01:00')).stdout).toContain(
    `requested a run of a's job for ${scheduledFor};`,
  )
  const pendingText = expect.stringContaining(`job for ${scheduledFor} is already pending, so no run`)
  expect(await requestRun(scheduledFor)).toMatchObject({ code: 0, stdout: pendingText })
  expect(await requestRun('2020-02-29T00:00Z')).toMatchObject({ code: 75, stderr: pendingText })
  expect(await runCliInProcess(workspace, 'run-now', "a's job")).toMatchObject({ code: 75, stderr: pendingText })

  startWorker()
  await waitUntil('the requested run has started', () => workspace.lines('runs').length > 0)
  expect(workspace.lines('runs')).toEqual([scheduledFor])

  await waitUntil('the run is recorded', async () =>
    /\(retry\) +ok/.test((await runCliInProcess(workspace, 'show', "a's job")).stdout),
  )
  expect(await requestRun(scheduledFor)).toMatchObject({ code: 1, stderr: expect.stringContaining('add --repeat') })
  expect(await runCliInProcess(workspace, 'run-now', "a's job", '--repeat')).toMatchObject(usageError('--repeat needs'))
  expect((await requestRun(scheduledFor, '--repeat')).stdout).toContain(
    `${scheduledFor}, which has already succeeded and will run again`,
  )
})

it('show prints the terms of an election, and forget deletes them', async () => {
  const workspace = createWorkspace()
  const script = 'echo x > started; exec sleep 600'
  const leader = workspace.start('elect', 'mailer', '--holder', 'a', '--', 'sh', '-c', script)
  await waitUntil('show prints the term', async () =>
    /^LEADER .*\na /m.test((await runCliInProcess(workspace, 'show', 'mailer')).stdout),
  )
  leader.kill('SIGTERM')
  await leader.exited

  expect(await runCliInProcess(workspace, 'forget', 'mailer')).toMatchObject({
    code: 0,
    stdout: 'mailer was forgotten\n',
  })

  for (const action of ['forget', 'pause'])
    expect(await workspace.holdfast(action, 'mailer')).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/has no/),
    })
})

it('check reports a store that cannot be opened as a problem, but an invalid URL as a usage error', async () => {
  const workspace = createWorkspace()
  const urlInMissingFolder = `sqlite:${workspace.file('missing/leases.db')}`

  const { code, stdout } = await runCliInProcess(workspace, 'check', '--store', urlInMissingFolder)
  expect(code).toBe(1)
  expect(stdout).toMatch(/\nStore down +- .*missing/)

  expect((await runCliInProcess(workspace, 'check', '--store', 'nonsense:')).code).toBe(64)
})
