// `check`, the problems in `ls`, the runs in `show`, and an operator's actions, on a SQLite file.
import { expect, it } from 'vitest'
import { rerunCommand } from '../../../src/tasks/schedule/rerun-command.js'
import { parseWithShell } from '../../core/shell-arguments.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

it('a failing job is a problem in check and ls, shows its runs, and can be paused and requested', async () => {
  const at = createWorkspace()
  const noTasks = expect.stringMatching(/^no problems, 0 tasks seen\. If you use .* check the store URL/)
  expect(await runCliInProcess(at, 'check')).toMatchObject({ code: 0, stdout: noTasks })
  const worker = at.start('schedule', 'job', '* * * * * *', '--holder', 'a', '--', 'sh', '-c', 'exit 3')
  await waitUntil('a failure', () => worker.stderr().includes('exited with 3'))
  await waitUntil('a problem', async () => (await runCliInProcess(at, 'check')).code === 1)
  expect(await runCliInProcess(at, 'forget', 'job')).toMatchObject({
    code: 75,
    stderr: expect.stringContaining('in use by a'),
  })
  worker.kill('SIGTERM')
  await worker.exited

  const check = await runCliInProcess(at, 'check', '--json')
  const command = expect.stringMatching(/^holdfast run-now job --scheduled-for \S+Z$/)
  const problem = { name: 'Run failed', key: 'job', detail: expect.stringContaining('COMMAND exited with 3'), command }
  const { problems, taskCount } = JSON.parse(check.stdout)
  expect([check.code, problems[0], taskCount]).toEqual([1, problem, 1])
  expect((await runCliInProcess(at, 'check')).stdout).toMatch(
    /\n +holdfast run-now job --scheduled-for \S+Z\n.*\nRun failed: fix .*run-now; the job must be safe to run twice/s,
  )
  expect((await runCliInProcess(at, 'ls')).stdout).toMatch(/^PROBLEM +KEY +DETAIL\nRun failed +job /)

  expect(await runCliInProcess(at, 'pause', 'job')).toMatchObject({ code: 0, stdout: 'job is paused\n' })
  expect(await runCliInProcess(at, 'check')).toMatchObject({ code: 0, stdout: 'no problems, 1 task seen\n' })
  expect((await runCliInProcess(at, 'run-now', 'job')).code).toBe(0)
  const { stdout } = await runCliInProcess(at, 'show', 'job')
  expect(stdout).toContain('schedule     * * * * * * (UTC)\n')
  expect(stdout).toMatch(/^next run +paused for \d+ \w+; a requested run has waited/m)
  expect(stdout).toMatch(/^\S+Z +failed .* a +COMMAND exited with 3$/m)
  expect(await runCliInProcess(at, 'resume', 'job')).toMatchObject({ code: 0, stdout: 'job was resumed\n' })
})

it('run-now --retry repeats the failed run with its time, and says if there is nothing to retry', async () => {
  const at = createWorkspace()
  const schedule = (script: string) => at.start('schedule', 'job', '0 0 29 2 *', '--', 'sh', '-c', script)
  const shows = (text: RegExp) =>
    waitUntil(`${text}`, async () => text.test((await runCliInProcess(at, 'show', 'job')).stdout))
  const stop = (worker: ReturnType<typeof schedule>) => {
    worker.kill('SIGTERM')
    return worker.exited
  }
  const first = schedule('true')
  await shows(/^schedule /m)
  await stop(first)
  await runCliInProcess(at, 'run-now', 'job')
  const broken = schedule('echo $HOLDFAST_SCHEDULED_FOR >> runs; exit 3')
  await shows(/\(requested\) +failed/)
  await stop(broken)

  const [time] = at.lines('runs')
  expect((await runCliInProcess(at, 'show', 'job')).stdout).toContain(
    `  holdfast run-now job --scheduled-for ${time}\nCaution: the job must be safe`,
  )
  expect((await runCliInProcess(at, 'show', 'job')).stdout).toMatch(/^failures +1$/m)
  const retry = () => runCliInProcess(at, 'run-now', 'job', '--retry')
  expect(await retry()).toMatchObject({
    code: 0,
    stdout: expect.stringContaining(`requested a retry of job for ${time}`),
  })
  expect(await retry()).toMatchObject({ code: 0, stdout: expect.stringContaining('no retry was added') })
  await shows(/; a retry of \S+Z has waited/)
  schedule('echo $HOLDFAST_SCHEDULED_FOR >> runs')
  await shows(/\(retry\) +ok/)
  expect(at.lines('runs')).toEqual([time, time])
  expect(await retry()).toMatchObject({ code: 1, stderr: expect.stringContaining('"job" has nothing to retry') })
})

it('run-now --scheduled-for runs a past time, says if another request is pending, and rejects wrong times', async () => {
  const at = createWorkspace()
  const schedule = () =>
    at.start('schedule', "a's job", '0 0 29 2 *', '--', 'sh', '-c', 'echo $HOLDFAST_SCHEDULED_FOR >> runs')
  const first = schedule()
  await waitUntil('a record', async () => /^schedule /m.test((await runCliInProcess(at, 'show', "a's job")).stdout))
  first.kill('SIGTERM')
  await first.exited
  const request = (...args: string[]) => runCliInProcess(at, 'run-now', "a's job", '--scheduled-for', ...args)
  const rejected = (text: string) => ({ code: 64, stderr: expect.stringContaining(text) })
  expect(await request('2999-01-01T00:00Z')).toMatchObject(rejected('--scheduled-for must not be in the future'))
  expect(await request('2024-02-29T00:00')).toMatchObject(rejected('with a zone'))
  expect(await request('2024-02-29T00:00Z', '--retry')).toMatchObject(rejected('cannot be used with'))
  expect((await runCliInProcess(at, ...parseWithShell(rerunCommand('--retry', 1)))).stderr).toContain(
    'has no schedule "--retry"',
  )

  const time = '2024-02-29T00:00:00.000Z'
  expect((await request('2024-02-29T01:00+01:00')).stdout).toContain(`requested a run of a's job for ${time};`)
  expect((await request('2020-02-29T00:00Z')).stdout).toContain(`job for ${time} is already pending, so no run`)
  schedule()
  await waitUntil('the run', () => at.lines('runs').length > 0)
  expect(at.lines('runs')).toEqual([time])
  await waitUntil('its record', async () => /\(retry\) +ok/.test((await runCliInProcess(at, 'show', "a's job")).stdout))
  expect((await request(time)).stdout).toContain(`${time}, which has already succeeded and will run again`)
})

it('show prints the terms of an election, and forget deletes them', async () => {
  const at = createWorkspace()
  const leader = at.start('elect', 'mailer', '--holder', 'a', '--', 'sh', '-c', 'echo x > started; exec sleep 600')
  await waitUntil('a term', async () => /^LEADER .*\na /m.test((await runCliInProcess(at, 'show', 'mailer')).stdout))
  leader.kill('SIGTERM')
  await leader.exited
  expect(await runCliInProcess(at, 'forget', 'mailer')).toMatchObject({
    code: 0,
    stdout: 'mailer was forgotten\n',
  })
  for (const action of ['forget', 'pause'])
    expect(await at.holdfast(action, 'mailer')).toMatchObject({ code: 1, stderr: expect.stringMatching(/has no/) })
})

it('check calls a store that cannot be opened a problem, and a wrong URL bad usage', async () => {
  const at = createWorkspace()
  const { code, stdout } = await runCliInProcess(at, 'check', '--store', `sqlite:${at.file('missing/leases.db')}`)
  expect([code, stdout]).toEqual([1, expect.stringMatching(/\nStore down +- .*missing/)])
  expect((await runCliInProcess(at, 'check', '--store', 'nonsense:')).code).toBe(64)
})
