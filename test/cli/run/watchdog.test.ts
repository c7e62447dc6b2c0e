// Tests the watchdog and process groups directly, for timings that a test of `holdfast run` cannot arrange.
import { execFileSync, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { Guard } from '../../../build/modules/cli/run/guard.js'
import { addMs, type Instant, minInstant, msUntil, now } from '../../../src/cli/run/instants.js'
import { isGroupGone, signalGroup } from '../../../src/cli/run/process-group.js'
import { fastStartEnv } from '../../runner/fast-start.js'
import { readThreadStates } from '../../servers/ps.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, isProcessAlive } from '../harness.js'

Object.assign(process.env, fastStartEnv())

// A watchdog that is late by more than the grace period sends SIGKILL instead of SIGTERM.
const guard = () => Guard.start({ key: 'k', graceMs: 20_000, files: [], onExited: () => {} })

describe('the watchdog', () => {
  it.each<[string, (at: Instant) => Instant]>([
    ['both clocks', (at) => addMs(at, -1)],
    ['the monotonic clock', (at) => ({ ...addMs(at, 60_000), monoMs: at.monoMs - 1 })],
    ['the wall clock', (at) => ({ ...addMs(at, 60_000), wallMs: at.wallMs - 1 })],
  ])('does not start a command whose deadline has passed by %s', async (_, deadline) => {
    const at = createWorkspace()
    const command = { file: 'touch', args: [at.file('ran')], env: {}, files: [] }
    expect(await (await guard()).run(command, deadline(now()))).toMatchObject({ is: 'not started', why: 'late' })
    expect(existsSync(at.file('ran'))).toBe(false)
  })

  it.concurrent.for<[string, (at: Instant) => Instant]>([
    ['the monotonic clock', (at) => ({ monoMs: at.monoMs + 500, wallMs: at.wallMs + 600_000 })],
    ['the wall clock', (at) => ({ monoMs: at.monoMs + 600_000, wallMs: at.wallMs + 500 })],
  ])('ends the command at its deadline by %s', async ([, deadline], { expect, onTestFinished }) => {
    const { env } = createWorkspace(onTestFinished)
    const command = { file: 'sleep', args: ['600'], env: { ...env } as Record<string, string>, files: [] }
    const started = await waitUntil('a watchdog gets the command before its deadline', async () => {
      const attempt = await (await guard()).run(command, deadline(now()))
      return attempt.is === 'started' && attempt
    })
    expect(await started.gone).toMatchObject({ signal: 'SIGTERM', endedBy: 'deadline' })
  })

  it.concurrent('uses the latest deadline, and exits with its command', async ({ expect, onTestFinished }) => {
    const at = createWorkspace(onTestFinished)
    const watch = await guard()
    const command = {
      file: 'sh',
      args: ['-c', 'while [ ! -e go ]; do sleep 0.05; done; exit 6'].map((arg) => arg.replace('go', at.file('go'))),
      env: { ...at.env } as Record<string, string>,
      files: [],
    }
    const first = addMs(now(), 4_000)
    const started = await watch.run(command, first)
    if (started.is !== 'started') throw new Error('it did not start')
    watch.renewed(addMs(now(), 60_000))
    await waitUntil('the first deadline has passed', () => msUntil(first, now()) < -500)
    expect(isProcessAlive(started.pgid)).toBe(true)
    await at.spawn('touch', ['go']).exited
    expect(await started.gone).toMatchObject({ code: 6, signal: null, endedBy: null })
  })

  it("reports how the command ended even if Node sees the watchdog's exit before its last message", async () => {
    const command = {
      file: 'sleep',
      args: ['600'],
      env: { ...createWorkspace().env } as Record<string, string>,
      files: [],
    }
    const started = await (await guard()).run(command, addMs(now(), 60_000))
    if (started.is !== 'started') throw new Error('it did not start')
    const watchdog = Number(execFileSync('ps', ['-o', 'ppid=', '-p', `${started.pgid}`]))
    const blockUntilDead = (pid: number) => {
      // A process can be reaped only when its last thread has ended.
      const limit = addMs(now(), 10_000)
      while (isProcessAlive(pid) || readThreadStates(pid).length > 1) expect(msUntil(limit, now())).toBeGreaterThan(0)
    }
    await new Promise((resolve) => setImmediate(resolve)) // leaves the current poll
    // One poll finds the output and the SIGCHLD of `echo`. Node handles the signal last, and reaps both children.
    const other = spawn('echo')
    other.stdout.once('data', () => {
      signalGroup(started.pgid, 'SIGINT')
      blockUntilDead(watchdog)
    })
    blockUntilDead(other.pid ?? 0)
    expect(await started.gone).toMatchObject({ signal: 'SIGINT', endedBy: null })
  })
})

describe('a process group', () => {
  it('counts as ended when only a zombie is left', async () => {
    // With job control the job has its own group. The shell then becomes `sleep`, which reaps no children.
    const shell = spawn('bash', ['-c', 'set -m; sleep 600 & echo $!; exec sleep 600'], {
      stdio: ['ignore', 'pipe', 'ignore'],
    })
    try {
      let text = ''
      shell.stdout.on('data', (data: Buffer) => {
        text += data
      })
      const pgid = await waitUntil('it tells the group', () => (text.includes('\n') ? Number(text) : undefined))
      await waitUntil('the shell is gone', () =>
        execFileSync('ps', ['-o', 'comm=', '-p', `${shell.pid}`]).includes('sleep'),
      )
      process.kill(pgid, 'SIGKILL')
      await waitUntil('the job has ended', () => !isProcessAlive(pgid))
      expect(signalGroup(pgid, 0)).toBe(true)
      expect(isGroupGone(pgid)).toBe(true)
    } finally {
      shell.kill('SIGKILL')
    }
  })

  it('that runs is not gone, nor one that is stopped', async () => {
    const child = spawn('sleep', ['600'], { detached: true, stdio: 'ignore' })
    const pgid = child.pid ?? 0
    try {
      expect(isGroupGone(pgid)).toBe(false)
      signalGroup(pgid, 'SIGSTOP')
      expect(isGroupGone(pgid)).toBe(false)
    } finally {
      signalGroup(pgid, 'SIGKILL')
    }
    await waitUntil('it is gone', () => isGroupGone(pgid))
    await waitUntil('it is reaped', () => child.signalCode !== null)
    expect(signalGroup(pgid, 'SIGTERM')).toBe(false)
  })
})

describe('an instant', () => {
  it('is reached when either clock says so', () => {
    const at = { monoMs: 1_000, wallMs: 5_000 }
    expect(msUntil(addMs(at, 100), { monoMs: 1_050, wallMs: 5_000 })).toBe(50)
    expect(msUntil(addMs(at, 100), { monoMs: 1_000, wallMs: 5_200 })).toBe(-100)
    expect(minInstant(at, { monoMs: 900, wallMs: 6_000 })).toEqual({ monoMs: 900, wallMs: 5_000 })
  })
})
