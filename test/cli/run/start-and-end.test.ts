// What `holdfast run` reports when the command cannot start, or its lease cannot be released.
import { existsSync } from 'node:fs'
import { DatabaseSync } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { createWorkspace, preload, releaseHolders, startHolder, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const inWatchdog = (at: Workspace, code: string) =>
  preload(at, `if (process.argv[1].endsWith('watchdog.js')) { ${code} }`)

describe('at the start', () => {
  it.each([
    ['exits at once', 'process.exit(1)', 70, /the watchdog process did not start/],
    ['has another clock', 'Date.now = () => 0', 70, /the clocks of holdfast and its watchdog do not agree/],
    ['dies when it gets the command', "process.on('message', () => process.exit(1))", 70, /died before it started/],
    [
      'gets the command after the deadline',
      "process.on('message', () => { Date.now = () => 2 ** 50 })",
      79,
      /the lease on "k" was lost before COMMAND could start/,
    ],
  ])('if the watchdog %s, the command is not run and the key is freed', async (_, fault, code, message) => {
    const at = createWorkspace()
    inWatchdog(at, fault)
    const result = await at.holdfast('run', 'k', '--', 'touch', 'ran')
    expect(result).toMatchObject({ code, stderr: expect.stringMatching(message) })
    expect(existsSync(at.file('ran'))).toBe(false)
    expect((await runCliInProcess(at, 'ls', '--json')).stdout.trim()).toBe('[]')
  })

  it('a signal that arrives while the command starts is passed on to it', async () => {
    const at = createWorkspace()
    inWatchdog(at, "process.on('message', ({ is }) => is === 'start' && process.kill(process.ppid, 'SIGTERM'))")
    expect((await at.holdfast('run', 'k', '--', 'sleep', '600')).code).toBe(143)
  })

  it('a path that leads through a file exits with 126', async () => {
    expect(await createWorkspace().holdfast('run', 'k', '--', './leases.db/job')).toMatchObject({
      code: 126,
      stderr: expect.stringMatching(
        /^holdfast: ".\/leases.db\/job" cannot be executed: .*ENOTDIR; check that it is an executable file\n$/,
      ),
    })
  })
})

describe('at the end', () => {
  it('a lease that was freed by force since its last renewal exits with 79, though the command succeeded', async () => {
    const at = createWorkspace()
    const run = await startHolder(at, 'k', '--ttl', '1h')
    expect((await at.holdfast('revoke', 'k', '--force')).code).toBe(0)
    releaseHolders(at)
    expect(await run.exited).toMatchObject({
      code: 79,
      stderr: expect.stringContaining('the lease on "k" expired or was revoked before COMMAND exited'),
    })
  })

  it("a release that the store refuses is reported, and the exit code stays the command's", async () => {
    const at = createWorkspace()
    const run = await startHolder(at, 'k')
    const db = new DatabaseSync(at.file('leases.db'))
    db.exec(`PRAGMA busy_timeout = 30000;
      CREATE TRIGGER refuse BEFORE UPDATE ON holdfast_lease BEGIN SELECT RAISE(ABORT, 'no writes today'); END`)
    db.close()
    releaseHolders(at)
    expect(await run.exited).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(/could not release the lease \(.*\); it will expire/),
    })
  })
})
