// `check`, the problems in `ls`, the runs in `show`, and an operator's actions, on a SQLite file.
import { expect, it } from 'vitest'
import { place, waitUntil } from '../harness.js'
import { inProcess } from '../in-process.js'

it('a failing job is a problem in check and ls, shows its runs, and can be paused and requested', async () => {
  const at = place()
  const noTasks = expect.stringMatching(/^no problems, 0 tasks seen\. If you use .* check the store URL/)
  expect(await inProcess(at, 'check')).toMatchObject({ code: 0, stdout: noTasks })
  const worker = at.start('schedule', 'job', '* * * * * *', '--holder', 'a', '--', 'sh', '-c', 'exit 3')
  await waitUntil('a failure', () => worker.stderr().includes('exited with 3'))
  await waitUntil('a problem', async () => (await inProcess(at, 'check')).code === 1)
  expect(await inProcess(at, 'forget', 'job')).toMatchObject({
    code: 75,
    stderr: expect.stringContaining('in use by a'),
  })
  worker.kill('SIGTERM')
  await worker.ended

  const check = await inProcess(at, 'check', '--json')
  const problem = { name: 'Run failed', key: 'job', detail: expect.stringContaining('COMMAND exited with 3') }
  const { problems, taskCount } = JSON.parse(check.stdout)
  expect([check.code, problems[0], taskCount]).toEqual([1, problem, 1])
  expect((await inProcess(at, 'check')).stdout).toMatch(/\n\nRun failed: fix .* holdfast run-now KEY --retry\n/)
  expect((await inProcess(at, 'ls')).stdout).toMatch(/^PROBLEM +KEY +DETAIL\nRun failed +job /)

  expect(await inProcess(at, 'pause', 'job')).toMatchObject({ code: 0, stdout: 'job is paused\n' })
  expect(await inProcess(at, 'check')).toMatchObject({ code: 0, stdout: 'no problems, 1 task seen\n' })
  expect((await inProcess(at, 'run-now', 'job')).code).toBe(0)
  const { stdout } = await inProcess(at, 'show', 'job')
  expect(stdout).toContain('schedule     * * * * * * (UTC)\n')
  expect(stdout).toMatch(/^next run +paused for \d+ \w+; a requested run has waited/m)
  expect(stdout).toMatch(/^\S+Z +failed .* a +Error: .* COMMAND exited with 3$/m)
  expect(await inProcess(at, 'resume', 'job')).toMatchObject({ code: 0, stdout: 'job is resumed\n' })
})

it('run-now --retry repeats the failed run with its time, and says if there is nothing to retry', async () => {
  const at = place()
  const schedule = (script: string) => at.start('schedule', 'job', '0 0 29 2 *', '--', 'sh', '-c', script)
  const shows = (text: RegExp) =>
    waitUntil(`${text}`, async () => text.test((await inProcess(at, 'show', 'job')).stdout))
  const stop = (worker: ReturnType<typeof schedule>) => {
    worker.kill('SIGTERM')
    return worker.ended
  }
  const first = schedule('true')
  await shows(/^schedule /m)
  await stop(first)
  await inProcess(at, 'run-now', 'job')
  const broken = schedule('echo $HOLDFAST_SCHEDULED_FOR >> runs; exit 3')
  await shows(/\(requested\) +failed/)
  await stop(broken)

  const retry = () => inProcess(at, 'run-now', 'job', '--retry')
  expect(await retry()).toMatchObject({ code: 0, stdout: expect.stringContaining('has a retry requested') })
  expect(await retry()).toMatchObject({ code: 0, stdout: expect.stringContaining('no retry was added') })
  await shows(/; a retry of \S+Z has waited/)
  schedule('echo $HOLDFAST_SCHEDULED_FOR >> runs')
  await shows(/\(retry\) +ok/)
  const [time] = at.lines('runs')
  expect(at.lines('runs')).toEqual([time, time])
  expect(await retry()).toMatchObject({ code: 1, stderr: expect.stringContaining('"job" has nothing to retry') })
})

it('show prints the terms of an election, and forget deletes them', async () => {
  const at = place()
  const leader = at.start('elect', 'mailer', '--holder', 'a', '--', 'sh', '-c', 'echo x > started; exec sleep 600')
  await waitUntil('a term', async () => /^LEADER .*\na /m.test((await inProcess(at, 'show', 'mailer')).stdout))
  leader.kill('SIGTERM')
  await leader.ended
  expect(await inProcess(at, 'forget', 'mailer')).toMatchObject({ code: 0, stdout: 'mailer is forgotten\n' })
  for (const action of ['forget', 'pause'])
    expect(await at.holdfast(action, 'mailer')).toMatchObject({ code: 1, stderr: expect.stringMatching(/has no/) })
})

it('check calls a store that cannot be opened a problem, and a wrong URL bad usage', async () => {
  const at = place()
  const { code, stdout } = await inProcess(at, 'check', '--store', `sqlite:${at.file('missing/leases.db')}`)
  expect([code, stdout]).toEqual([1, expect.stringMatching(/\nStore down +- .*missing/)])
  expect((await inProcess(at, 'check', '--store', 'nonsense:')).code).toBe(64)
})
