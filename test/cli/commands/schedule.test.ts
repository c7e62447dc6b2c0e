// `holdfast schedule` with real processes: one run for each time, late runs, interrupted runs, and bad input.
import { writeFileSync } from 'node:fs'
import { DatabaseSync } from '@photostructure/sqlite'
import { sqliteStore } from 'holdfast/sqlite'
import { describe, expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import {
  createWorkspace,
  isProcessAlive,
  type RunningProcess,
  SHORT_TTL,
  startOnTerminal,
  type Workspace,
} from '../harness.js'
import { runCliInProcess } from '../in-process.js'
import { freezeHolder } from '../store-lock.js'

const RECORD = 'echo $HOLDFAST_SCHEDULED_FOR $HOLDFAST_TOKEN $$ >> runs'
const QUICK = ['--', 'sh', '-c', RECORD]
const UNTIL_GO = ['--', 'sh', '-c', `${RECORD}; while [ ! -e go ]; do sleep 0.05; done`]

interface Run {
  readonly time: number
  readonly token: number
  readonly pid: number
}

const runsOf = (at: Workspace): Run[] =>
  at.lines('runs').map((line) => {
    const [time = '', token, pid] = line.split(' ')
    return { time: Date.parse(time), token: Number(token), pid: Number(pid) }
  })

const nthRun = (at: Workspace, index: number) => waitUntil(`run ${index} has started`, () => runsOf(at)[index])

it('three processes start each scheduled time once', async () => {
  const at = createWorkspace()
  for (const holder of ['a', 'b', 'c']) at.start('schedule', 'k', '* * * * * *', '--holder', holder, ...QUICK)
  await nthRun(at, 3)
  const times = runsOf(at).map(({ time }) => time)
  expect(times).toEqual([...new Set(times)].sort())
  expect(times.filter((time) => time % 1_000 !== 0)).toEqual([])
})

it.each([false, true])('times that pass during a run are skipped and reported, unless --quiet: %s', async (quiet) => {
  const at = createWorkspace()
  const job = at.start('schedule', 'k', '--every', '200ms', '--ttl', '1h', ...(quiet ? ['--quiet'] : []), ...UNTIL_GO)
  await nthRun(at, 0)
  const untilMs = Date.now() + 400
  await waitUntil('two more times have passed', () => Date.now() > untilMs)
  writeFileSync(at.file('go'), '')
  expect((await nthRun(at, 1)).time).toBeGreaterThan(untilMs)
  await expect
    .poll(job.stderr, { timeout: 30_000 })
    .toMatch(
      quiet
        ? /^$/
        : /skipped the run of (\S+Z): the previous run was still in progress; see holdfast show k\n.* --scheduled-for \1\n/,
    )
})

it('a run that exits with an error is reported and not repeated, even with --restart-interrupted', async () => {
  const at = createWorkspace()
  const job = at.start(
    'schedule',
    'k',
    '--every',
    '200ms',
    '--restart-interrupted',
    '--',
    'sh',
    '-c',
    `${RECORD}; exit 255`,
  )
  expect((await nthRun(at, 1)).time).toBeGreaterThan((await nthRun(at, 0)).time)
  await expect
    .poll(job.stderr, { timeout: 30_000 })
    .toMatch(
      /the run of (\S+Z) failed: COMMAND exited with 255\n.*: holdfast run-now k --scheduled-for \1\nholdfast: the job must be safe/,
    )
})

it('--retry-failed plans an attempt that show prints, and a later process makes it the last', async () => {
  const at = createWorkspace()
  const start = () =>
    at.start('schedule', 'k', '0 0 29 2 *', '--retry-failed', '1', '--', 'sh', '-c', `${RECORD}; exit 3`)
  const store = sqliteStore({ path: at.file('leases.db'), Database: DatabaseSync })
  const stored = { claim: 'earlier', holder: 'earlier', ttlMs: 10 * 365 * 86_400_000 }
  await store.acquire({ ...stored, key: 'k#ctrl', meta: { control: 1, requestedAt: Date.now() } })
  await store.close()
  const first = start()
  await waitUntil('a failure', () => first.stderr().includes('exited with 3'))
  first.kill('SIGTERM')
  await first.exited
  expect(first.stderr()).toMatch(/^[^\n]*exited with 3; trying again in [\d.]+ ?s\n/)
  const { stdout } = await runCliInProcess(at, 'show', 'k')
  expect(stdout).toMatch(/^next attempt \d{4}-\S+Z$/m)
  expect(stdout).not.toContain('run-now')
  const second = start()
  await waitUntil('the last failure', () => /exited with 3\n.*holdfast run-now k/.test(second.stderr()))
  expect(runsOf(at).map(({ time }) => time)).toEqual(Array(2).fill(runsOf(at)[0]?.time))
})

it('a time that was missed while no process was up runs late, unless --max-late is over', async () => {
  const at = createWorkspace()
  const missed = new Date(Math.floor(Date.now() / 1_000) * 1_000 - 1_000)
  const store = sqliteStore({ path: at.file('leases.db'), Database: DatabaseSync })
  const meta = { last: missed.getTime() - 86_400_000, next: missed.getTime() }
  await store.acquire({ key: 'k#last', claim: 'yesterday', holder: 'earlier', ttlMs: 86_400_000, meta })
  await store.close()
  const daily = `${missed.getUTCSeconds()} ${missed.getUTCMinutes()} ${missed.getUTCHours()} * * *`
  const strict = at.start('schedule', 'k', daily, '--max-late', '0s', ...QUICK)
  await waitUntil('the run is skipped', () => strict.stderr().includes(`${missed.toISOString()}: no process could`))
  expect(runsOf(at)).toEqual([])
  at.start('schedule', 'k', daily, ...QUICK)
  expect((await nthRun(at, 0)).time).toBe(missed.getTime())
})

it.each([
  ['', '03:00'],
  ['--timezone Asia/Kolkata', '21:30'],
])("CRON ignores the machine's time zone: 3:00 with %j is %s UTC", async (option, time) => {
  const at = createWorkspace()
  at.env.TZ = 'America/New_York'
  const job = startOnTerminal(at, `schedule k "0 3 * * *" ${option} -- true`)
  await waitUntil('it prints the next time', () => job.stdout().includes('\n'))
  expect(job.stdout()).toContain(`T${time}:00.000Z`)
})

it('CRON may have a CRON_TZ= prefix, and a step such as 15/50', async () => {
  const job = startOnTerminal(createWorkspace(), 'schedule k "CRON_TZ=Asia/Kolkata 15/50 3 * * *" -- true')
  await waitUntil('it prints the next time', () => job.stdout().includes('\n'))
  expect(job.stdout()).toContain('T21:45:00.000Z')
})

it.each([
  ['* 2 * 3 0L', 'warning: no date matches the pattern in Europe/Berlin'],
  ['0 * /2 1 1 *', 'is ambiguous: the space in "* /2"'],
])('the CRON %s gets a warning', async (cron, warning) => {
  const job = createWorkspace().start('schedule', 'k', cron, '--timezone', 'Europe/Berlin', '--', 'true')
  await waitUntil('it prints a line', () => job.stderr().includes('\n'))
  expect(job.stderr()).toContain(warning)
})

it('--every counts from 1970: the next time of 1d is midnight UTC', async () => {
  const job = startOnTerminal(createWorkspace(), 'schedule k --every 1d -- true')
  await waitUntil('it prints the next time', () => job.stdout().includes('\n'))
  expect(job.stdout()).toMatch(/the next run is at \S+T00:00:00\.000Z/)
})

describe('an interrupted run', () => {
  type Interrupt = (job: RunningProcess, run: Run, at: Workspace) => unknown

  async function interrupted(at: Workspace, interrupt: Interrupt, ...options: string[]) {
    const start = () => at.start('schedule', 'k', '--every', '200ms', ...SHORT_TTL, ...options, ...UNTIL_GO)
    const job = start()
    const first = await nthRun(at, 0)
    await interrupt(job, first, at)
    start()
    const second = await nthRun(at, 1)
    expect(isProcessAlive(first.pid)).toBe(false)
    expect(second.token).toBeGreaterThan(first.token)
    return { first, second }
  }

  it.concurrent.for<[string, Interrupt]>([
    ['holdfast is killed', (job) => job.kill('SIGKILL')],
    ['holdfast is frozen', (job, _, at) => freezeHolder(at, job.pid)],
    ['holdfast is shut down', (job) => job.kill('SIGTERM')],
    ['only the command is killed', (_, { pid }) => process.kill(pid, 'SIGKILL')],
  ])('starts again with --restart-interrupted when %s', async ([, interrupt], { expect, onTestFinished }) => {
    const { first, second } = await interrupted(createWorkspace(onTestFinished), interrupt, '--restart-interrupted')
    expect(second.time).toBe(first.time)
  })

  it('starts again with --retry-failed alone', async () => {
    const { first, second } = await interrupted(
      createWorkspace(),
      (_, { pid }) => process.kill(pid, 'SIGKILL'),
      '--retry-failed',
      '0',
    )
    expect(second.time).toBe(first.time)
  })

  it('is not repeated by default', async () => {
    const { first, second } = await interrupted(createWorkspace(), (job) => job.kill('SIGTERM'))
    expect(second.time).toBeGreaterThan(first.time)
  })
})

it.each<[string[], RegExp]>([
  [['k'], /KEY must be followed by CRON or --every/],
  [['k', '0', '3', 'a.txt'], /put CRON in quotes/],
  [['k', '5m'], /five or six fields.*use --every/],
  [['k', '0 25 * * *'], /CRON "0 25 \* \* \*" is invalid: .*hour/],
  [['k', '0 0 30 2 *'], /no date matches it/],
  [['k', '0 0 * * 1#9'], /CRON "0 0 \* \* 1#9" is invalid: the weekday/],
  [['k', '0/15 * * * ? *'], /is ambiguous: AWS/],
  [['k', 'CRON_TZ=UTC 0 12 * * ? *'], /is ambiguous: AWS/],
  [['k', '@daily', '--every', '1h'], /either CRON or --every/],
  [['k', '@daily', '--timezone', 'Berlin'], /--timezone must be a name such as Europe\/Berlin/],
  [['k', '@daily', '--timezone', ''], /--timezone is empty/],
  [['k', '@daily', '--retry-failed', '3x'], /--retry-failed must be a whole number/],
  [['k', '--every', '0s'], /--every must be longer than 0s/],
  [['k', '--every', '1h', '--timezone', 'UTC'], /--timezone.*cannot be used with.*--every/],
  [['k'.repeat(508), '@daily'], /KEY must be at most 507 bytes/],
])('bad usage %# exits with 64 and one line, before the store is opened', async (args, message) => {
  const at = createWorkspace()
  const { code, stderr } = await runCliInProcess(at, 'schedule', ...args, '--', 'true')
  expect(stderr).toMatch(message)
  expect([code, stderr.split('\n').length, at.read('leases.db')]).toEqual([64, 2, ''])
})
