// Tests the watchdog and process groups directly, for timings that a test of `holdfast run` cannot arrange. The
// watchdog is the process that starts the command and stops it at the lease's deadline, and a `WatchdogHandle` controls
// it.
import { execFileSync, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { WatchdogHandle } from '../../../build/modules/cli/run/watchdog-handle.js'
import { addMs, type Instant, minInstant, msUntil, now } from '../../../src/cli/run/instants.js'
import { isGroupGone, signalGroup } from '../../../src/cli/run/process-group.js'
import { fastStartEnv } from '../../runner/fast-start.js'
import { readThreadStates } from '../../servers/ps.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, isProcessAlive } from '../harness.js'

Object.assign(process.env, fastStartEnv())

// The grace period is long, because a watchdog that is late by more than that sends SIGKILL instead of SIGTERM.
const startWatchdog = () => WatchdogHandle.start({ key: 'k', graceMs: 20_000, files: [], onExited: () => {} })

describe('the watchdog', () => {
  it.each<[string, (start: Instant) => Instant]>([
    ['both clocks', (start) => addMs(start, -1)],
    ['the monotonic clock', (start) => ({ ...addMs(start, 60_000), monoMs: start.monoMs - 1 })],
    ['the wall clock', (start) => ({ ...addMs(start, 60_000), wallMs: start.wallMs - 1 })],
  ])('does not start a command whose deadline has passed on %s', async (_, makeDeadline) => {
    const workspace = createWorkspace()
    const command = { file: 'touch', args: [workspace.file('ran')], env: {}, files: [] }
    const handle = await startWatchdog()

    const result = await handle.run(command, makeDeadline(now()))

    expect(result).toMatchObject({ is: 'not started', why: 'late' })
    expect(existsSync(workspace.file('ran'))).toBe(false)
  })

  it.concurrent.for<[string, (start: Instant) => Instant]>([
    ['the monotonic clock', (start) => ({ monoMs: start.monoMs + 500, wallMs: start.wallMs + 600_000 })],
    ['the wall clock', (start) => ({ monoMs: start.monoMs + 600_000, wallMs: start.wallMs + 500 })],
  ])(
    'terminates the command when only %s reaches the deadline',
    async ([, makeDeadline], { expect, onTestFinished }) => {
      const { env } = createWorkspace(onTestFinished)
      const command = { file: 'sleep', args: ['600'], env: { ...env } as Record<string, string>, files: [] }

      // On a busy machine, the 500 ms can pass before the command starts, so this retries with a new watchdog.
      const started = await waitUntil('a watchdog gets the command before its deadline', async () => {
        const handle = await startWatchdog()
        const attempt = await handle.run(command, makeDeadline(now()))
        return attempt.is === 'started' && attempt
      })

      expect(await started.gone).toMatchObject({ signal: 'SIGTERM', endedBy: 'deadline' })
    },
  )

  it.concurrent('lets the command outlive its first deadline after a renewal, and reports its exit code', async ({
    expect,
    onTestFinished,
  }) => {
    const workspace = createWorkspace(onTestFinished)
    const handle = await startWatchdog()
    const command = {
      file: 'sh',
      args: ['-c', `while [ ! -e ${workspace.file('go')} ]; do sleep 0.05; done; exit 6`],
      env: { ...workspace.env } as Record<string, string>,
      files: [],
    }
    const firstDeadline = addMs(now(), 4_000)
    const started = await handle.run(command, firstDeadline)
    if (started.is !== 'started') throw new Error('the command did not start')

    handle.renewed(addMs(now(), 60_000))
    await waitUntil('the first deadline has passed', () => msUntil(firstDeadline, now()) < -500)
    expect(isProcessAlive(started.pgid)).toBe(true)

    await workspace.spawn('touch', ['go']).exited
    expect(await started.gone).toMatchObject({ code: 6, signal: null, endedBy: null })
  })

  it("reports how the command ended even if Node sees the watchdog's exit before its last message", async () => {
    const command = {
      file: 'sleep',
      args: ['600'],
      env: { ...createWorkspace().env } as Record<string, string>,
      files: [],
    }
    const handle = await startWatchdog()
    const started = await handle.run(command, addMs(now(), 60_000))
    if (started.is !== 'started') throw new Error('the command did not start')
    const watchdogPid = Number(execFileSync('ps', ['-o', 'ppid=', '-p', `${started.pgid}`]))

    /** Blocks the event loop until the process can be reaped, which is only when its last thread has ended. */
    const blockUntilDead = (pid: number) => {
      const deadline = addMs(now(), 10_000)
      while (isProcessAlive(pid) || readThreadStates(pid).length > 1)
        expect(msUntil(deadline, now()), 'time left for the process to exit').toBeGreaterThan(0)
    }

    // A second child process forces the order:
    // 1. `echo` exits while the event loop is blocked, so one poll finds both its output and its SIGCHLD.
    // 2. The handler of the output ends the command, and blocks until the watchdog has sent its message and exited.
    // 3. Node handles the signal last, and reaps both children before another poll can read the message.
    await new Promise((resolve) => setImmediate(resolve)) // leaves the current poll
    const echo = spawn('echo')
    echo.stdout.once('data', () => {
      signalGroup(started.pgid, 'SIGINT')
      blockUntilDead(watchdogPid)
    })
    blockUntilDead(echo.pid ?? 0)

    expect(await started.gone).toMatchObject({ signal: 'SIGINT', endedBy: null })
  })
})

describe('isGroupGone', () => {
  it('is true when only a zombie is left in the process group', async () => {
    // With job control the job has its own group. The shell then becomes `sleep`, which reaps no children.
    const shell = spawn('bash', ['-c', 'set -m; sleep 600 & echo $!; exec sleep 600'], {
      stdio: ['ignore', 'pipe', 'ignore'],
    })
    try {
      let output = ''
      shell.stdout.on('data', (data: Buffer) => {
        output += data
      })
      const pgid = await waitUntil("the shell prints the job's pid", () =>
        output.includes('\n') ? Number(output) : undefined,
      )
      await waitUntil('the shell has become sleep', () =>
        execFileSync('ps', ['-o', 'comm=', '-p', `${shell.pid}`]).includes('sleep'),
      )

      process.kill(pgid, 'SIGKILL')
      await waitUntil('the job has exited', () => !isProcessAlive(pgid))

      expect(signalGroup(pgid, 0)).toBe(true) // for `kill`, the group still exists
      expect(isGroupGone(pgid)).toBe(true)
    } finally {
      shell.kill('SIGKILL')
    }
  })

  it('is false for a running or stopped process group, and true once it is killed', async () => {
    const child = spawn('sleep', ['600'], { detached: true, stdio: 'ignore' })
    const pgid = child.pid ?? 0
    try {
      expect(isGroupGone(pgid)).toBe(false)
      signalGroup(pgid, 'SIGSTOP')
      expect(isGroupGone(pgid)).toBe(false)
    } finally {
      signalGroup(pgid, 'SIGKILL')
    }

    await waitUntil('the group is gone', () => isGroupGone(pgid))
    await waitUntil('the child is reaped', () => child.signalCode !== null)
    expect(signalGroup(pgid, 'SIGTERM')).toBe(false)
  })
})

describe('an Instant', () => {
  it('is reached as soon as either the monotonic or the wall clock reaches it', () => {
    const start = { monoMs: 1_000, wallMs: 5_000 }

    expect(msUntil(addMs(start, 100), { monoMs: 1_050, wallMs: 5_000 })).toBe(50)
    expect(msUntil(addMs(start, 100), { monoMs: 1_000, wallMs: 5_200 })).toBe(-100)
    expect(minInstant(start, { monoMs: 900, wallMs: 6_000 })).toEqual({ monoMs: 900, wallMs: 5_000 })
  })
})
