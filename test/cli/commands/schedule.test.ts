// `holdfast schedule` with real processes: each scheduled run starts once, and skipped, failed, late and interrupted
// runs are handled as the options say. Also covers cron patterns and bad usage.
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

/** Shell code that logs the run's scheduled time, token and pid in the file `runs`. */
const LOG_RUN = 'echo $HOLDFAST_SCHEDULED_FOR $HOLDFAST_TOKEN $$ >> runs'
const QUICK_COMMAND = ['--', 'sh', '-c', LOG_RUN]
/** Keeps running until the file `go` exists. */
const BLOCKING_COMMAND = ['--', 'sh', '-c', `${LOG_RUN}; while [ ! -e go ]; do sleep 0.05; done`]

interface Run {
  readonly scheduledForMs: number
  readonly token: number
  readonly pid: number
}

const readRuns = (workspace: Workspace): Run[] =>
  workspace.lines('runs').map((line) => {
    const [scheduledFor = '', token, pid] = line.split(' ')
    return { scheduledForMs: Date.parse(scheduledFor), token: Number(token), pid: Number(pid) }
  })

const waitForRun = (workspace: Workspace, index: number) =>
  waitUntil(`run ${index} has started`, () => readRuns(workspace)[index])

it('with three processes, each scheduled run starts only once, in order', async () => {
  const workspace = createWorkspace()

  for (const holder of ['a', 'b', 'c'])
    workspace.start('schedule', 'k', '* * * * * *', '--holder', holder, ...QUICK_COMMAND)
  await waitForRun(workspace, 3)

  const times = readRuns(workspace).map(({ scheduledForMs }) => scheduledForMs)
  expect(times).toEqual([...new Set(times)].sort())
  expect(times.filter((time) => time % 1_000 !== 0)).toEqual([])
})

it.each([false, true])(
  'runs that are due during an earlier run are skipped, and logged without --quiet (--quiet: %s)',
  async (quiet) => {
    const workspace = createWorkspace()
    const quietFlag = quiet ? ['--quiet'] : []
    const job = workspace.start('schedule', 'k', '--every', '200ms', '--ttl', '1h', ...quietFlag, ...BLOCKING_COMMAND)
    await waitForRun(workspace, 0)

    const blockedUntilMs = Date.now() + 400
    await waitUntil('two more runs were due', () => Date.now() > blockedUntilMs)
    writeFileSync(workspace.file('go'), '')

    expect((await waitForRun(workspace, 1)).scheduledForMs).toBeGreaterThan(blockedUntilMs)
    await expect
      .poll(job.stderr, { timeout: 30_000 })
      .toMatch(
        quiet
          ? /^$/
          : /skipped the run of (\S+Z): the previous run was still in progress; see holdfast show k\n.* --scheduled-for \1\n/,
      )
  },
)

it('a run that exits with an error is reported and not repeated, even with --restart-interrupted', async () => {
  const workspace = createWorkspace()
  // 255 is too high to be read as 128 plus a signal, which would count as an interruption.
  const command = ['sh', '-c', `${LOG_RUN}; exit 255`]

  const job = workspace.start('schedule', 'k', '--every', '200ms', '--restart-interrupted', '--', ...command)

  expect((await waitForRun(workspace, 1)).scheduledForMs).toBeGreaterThan(
    (await waitForRun(workspace, 0)).scheduledForMs,
  )
  await expect
    .poll(job.stderr, { timeout: 30_000 })
    .toMatch(
      /the run of (\S+Z) failed: COMMAND exited with 255\n.*: holdfast run-now k --scheduled-for \1\nholdfast: the job must be safe/,
    )
})

it('with --retry-failed 1, show prints the planned retry, and another process makes that last attempt', async () => {
  const workspace = createWorkspace()
  const startWorker = () =>
    workspace.start('schedule', 'k', '0 0 29 2 *', '--retry-failed', '1', '--', 'sh', '-c', `${LOG_RUN}; exit 3`)

  // The pattern matches only leap days, so request a run through the control record, as `run-now` does.
  const store = sqliteStore({ path: workspace.file('leases.db'), Database: DatabaseSync })
  const recordFields = { claim: 'earlier', holder: 'earlier', ttlMs: 10 * 365 * 86_400_000 }
  await store.acquire({ ...recordFields, key: 'k#ctrl', meta: { control: 1, requestedAt: Date.now() } })
  await store.close()

  const firstWorker = startWorker()
  await waitUntil('the first attempt has failed', () => firstWorker.stderr().includes('exited with 3'))
  firstWorker.kill('SIGTERM')
  await firstWorker.exited
  expect(firstWorker.stderr()).toMatch(/^[^\n]*exited with 3; trying again in [\d.]+ ?s\n/)

  const { stdout } = await runCliInProcess(workspace, 'show', 'k')
  expect(stdout).toMatch(/^next attempt \d{4}-\S+Z$/m)
  expect(stdout).not.toContain('run-now')

  const secondWorker = startWorker()
  await waitUntil('the last attempt has failed', () =>
    /exited with 3\n.*holdfast run-now k/.test(secondWorker.stderr()),
  )
  expect(readRuns(workspace).map(({ scheduledForMs }) => scheduledForMs)).toEqual(
    Array(2).fill(readRuns(workspace)[0]?.scheduledForMs),
  )
})

it('a run that was missed while no process was up starts late, unless it is later than --max-late', async () => {
  const workspace = createWorkspace()
  // Write the progress record of a daily job that ran yesterday, and was due again at least a second ago.
  const missedAt = new Date(Math.floor(Date.now() / 1_000) * 1_000 - 1_000)
  const store = sqliteStore({ path: workspace.file('leases.db'), Database: DatabaseSync })
  const meta = { last: missedAt.getTime() - 86_400_000, next: missedAt.getTime() }
  await store.acquire({ key: 'k#last', claim: 'yesterday', holder: 'earlier', ttlMs: 86_400_000, meta })
  await store.close()
  const daily = `${missedAt.getUTCSeconds()} ${missedAt.getUTCMinutes()} ${missedAt.getUTCHours()} * * *`

  const strictWorker = workspace.start('schedule', 'k', daily, '--max-late', '0s', ...QUICK_COMMAND)
  await waitUntil('the run is skipped', () =>
    strictWorker.stderr().includes(`${missedAt.toISOString()}: no process could`),
  )
  expect(readRuns(workspace)).toEqual([])

  workspace.start('schedule', 'k', daily, ...QUICK_COMMAND)
  expect((await waitForRun(workspace, 0)).scheduledForMs).toBe(missedAt.getTime())
})

it.each([
  ['', '03:00'],
  ['--timezone Asia/Kolkata', '21:30'],
])("CRON ignores the machine's time zone: 3:00 with %j is %s UTC", async (option, utcTime) => {
  const workspace = createWorkspace()
  workspace.env.TZ = 'America/New_York'

  const job = startOnTerminal(workspace, `schedule k "0 3 * * *" ${option} -- true`)
  await waitUntil('the next run is printed', () => job.stdout().includes('\n'))

  expect(job.stdout()).toContain(`T${utcTime}:00.000Z`)
})

it('--jitter delays the start of a run, but not its scheduled time', async () => {
  const workspace = createWorkspace()
  // The delay of the key k is 499 ms of each second.
  workspace.start('schedule', 'k', '--every', '1s', '--jitter', '1s', ...QUICK_COMMAND)
  const { scheduledForMs } = await waitForRun(workspace, 0)

  const store = sqliteStore({ path: workspace.file('leases.db'), Database: DatabaseSync })
  const { run } = Object((await store.inspect('k#last'))?.meta)
  await store.close()

  expect(scheduledForMs % 1_000).toBe(0)
  expect(run.startedAt - run.time).toBeGreaterThanOrEqual(499)
})

it('with --jitter, the first line on a terminal gives the scheduled time and the start', async () => {
  const job = startOnTerminal(createWorkspace(), 'schedule k "0 3 * * *" --jitter 1s -- true')
  await waitUntil('the next run is printed', () => job.stdout().includes('\n'))

  expect(job.stdout()).toMatch(/scheduled time is \S+T03:00:00\.000Z, and its run starts at \S+T03:00:00\.499Z/)
})

it('CRON may have a CRON_TZ= prefix, and a step such as 15/50', async () => {
  const job = startOnTerminal(createWorkspace(), 'schedule k "CRON_TZ=Asia/Kolkata 15/50 3 * * *" -- true')
  await waitUntil('the next run is printed', () => job.stdout().includes('\n'))

  expect(job.stdout()).toContain('T21:45:00.000Z')
})

it('--every is aligned to the Unix epoch, so the next run of 1d is at midnight UTC', async () => {
  const job = startOnTerminal(createWorkspace(), 'schedule k --every 1d -- true')
  await waitUntil('the next run is printed', () => job.stdout().includes('\n'))

  expect(job.stdout()).toMatch(/the next run is at \S+T00:00:00\.000Z/)
})

describe('an interrupted run', () => {
  type Interrupt = (job: RunningProcess, run: Run, workspace: Workspace) => unknown

  /** Interrupts the first run, starts a second worker, and returns that run and the next one. */
  async function interruptFirstRun(workspace: Workspace, interrupt: Interrupt, ...options: string[]) {
    const startWorker = () =>
      workspace.start('schedule', 'k', '--every', '200ms', ...SHORT_TTL, ...options, ...BLOCKING_COMMAND)
    const job = startWorker()
    const first = await waitForRun(workspace, 0)

    await interrupt(job, first, workspace)
    startWorker()
    const second = await waitForRun(workspace, 1)

    expect(isProcessAlive(first.pid)).toBe(false)
    expect(second.token).toBeGreaterThan(first.token)
    return { first, second }
  }

  it.concurrent.for<[string, Interrupt]>([
    ['holdfast is killed', (job) => job.kill('SIGKILL')],
    ['holdfast is frozen', (job, _, workspace) => freezeHolder(workspace, job.pid)],
    ['holdfast is shut down', (job) => job.kill('SIGTERM')],
    ['only the command is killed', (_, { pid }) => process.kill(pid, 'SIGKILL')],
  ])('starts again with --restart-interrupted when %s', async ([, interrupt], { expect, onTestFinished }) => {
    const { first, second } = await interruptFirstRun(
      createWorkspace(onTestFinished),
      interrupt,
      '--restart-interrupted',
    )

    expect(second.scheduledForMs).toBe(first.scheduledForMs)
  })

  it('starts again with --retry-failed alone', async () => {
    const { first, second } = await interruptFirstRun(
      createWorkspace(),
      (_, { pid }) => process.kill(pid, 'SIGKILL'),
      '--retry-failed',
      '0',
    )

    expect(second.scheduledForMs).toBe(first.scheduledForMs)
  })

  it('is not repeated by default', async () => {
    const { first, second } = await interruptFirstRun(createWorkspace(), (job) => job.kill('SIGTERM'))

    expect(second.scheduledForMs).toBeGreaterThan(first.scheduledForMs)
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
  [['k', '0 12 * * ? *'], /is ambiguous: AWS/],
  [['k', '0 0 */2 * 1'], /is ambiguous: crontab requires both/],
  [['k', '0 9 1-7 * MON'], /CRON "0 9 1-7 \* MON" is probably a mistake: .* Put \+ before the weekday/],
  [['k', '0 * /2 1 1 *'], /is probably a mistake: the space in "\* \/2"/],
  [['k', '* 2 * 3 0L', '--timezone', 'Europe/Berlin'], /no date matches the pattern in Europe\/Berlin/],
  [['k', '@daily', '--timezone', 'BST'], /--timezone is probably a mistake: .* Asia\/Dhaka/],
  [['k', '@daily', '--every', '1h'], /either CRON or --every/],
  [['k', '@daily', '--timezone', 'Berlin'], /--timezone must be a name such as Europe\/Berlin/],
  [['k', '@daily', '--timezone', ''], /--timezone is empty/],
  [['k', '@daily', '--retry-failed', '3x'], /--retry-failed must be a whole number/],
  [['k', '--every', '0s'], /--every must be longer than 0s/],
  [['k', '--every', '1h', '--timezone', 'UTC'], /--timezone.*cannot be used with.*--every/],
  [['k'.repeat(508), '@daily'], /KEY must be at most 507 bytes/], // 512, minus the suffix "#last"
])(
  'schedule rejects bad usage with exit code 64 and one line, before it opens the store (%#)',
  async (args, message) => {
    const workspace = createWorkspace()

    const { code, stderr } = await runCliInProcess(workspace, 'schedule', ...args, '--', 'true')

    expect(stderr).toMatch(message)
    expect(code).toBe(64)
    expect(stderr.split('\n')).toHaveLength(2) // one line, and its newline
    expect(workspace.read('leases.db')).toBe('')
  },
)
