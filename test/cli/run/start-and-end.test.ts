// What `holdfast run` reports when the command cannot start, or its lease cannot be released.
import { existsSync } from 'node:fs'
import { DatabaseSync } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { createWorkspace, preload, releaseHolders, startHolder, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

/** Makes the watchdog, the process that starts the command, run `code` before its own program. */
const injectIntoWatchdog = (workspace: Workspace, code: string) =>
  preload(workspace, `if (process.argv[1].endsWith('watchdog.js')) { ${code} }`)

describe('starting the command', () => {
  it.each([
    ['exits immediately', 'process.exit(1)', 70, /the watchdog process did not start/],
    ['sees a different clock', 'Date.now = () => 0', 70, /the clocks of holdfast and its watchdog do not agree/],
    ['dies when it gets the command', "process.on('message', () => process.exit(1))", 70, /died before it started/],
    [
      'gets the command after the deadline',
      "process.on('message', () => { Date.now = () => 2 ** 50 })",
      79,
      /the lease on "k" was lost before COMMAND could start/,
    ],
  ])('if the watchdog %s, the command is not run and the key is released', async (_, fault, exitCode, message) => {
    const workspace = createWorkspace()
    injectIntoWatchdog(workspace, fault)

    const result = await workspace.holdfast('run', 'k', '--', 'touch', 'ran')

    expect(result).toMatchObject({ code: exitCode, stderr: expect.stringMatching(message) })
    expect(existsSync(workspace.file('ran'))).toBe(false)
    expect((await runCliInProcess(workspace, 'ls', '--json')).stdout.trim()).toBe('[]')
  })

  it('a signal that arrives while the command starts is forwarded to it', async () => {
    const workspace = createWorkspace()
    // The watchdog signals holdfast, its parent, just before it starts the command.
    injectIntoWatchdog(
      workspace,
      "process.on('message', ({ is }) => is === 'start' && process.kill(process.ppid, 'SIGTERM'))",
    )

    const { code } = await workspace.holdfast('run', 'k', '--', 'sleep', '600')

    expect(code).toBe(143) // 128 + the number of SIGTERM
  })

  it('run exits with 126 if the path of the command uses a file as a directory', async () => {
    expect(await createWorkspace().holdfast('run', 'k', '--', './leases.db/job')).toMatchObject({
      code: 126,
      stderr: expect.stringMatching(
        /^holdfast: ".\/leases.db\/job" cannot be executed: .*ENOTDIR; check that it is an executable file\n$/,
      ),
    })
  })
})

describe('releasing the lease', () => {
  it('after a force release since the last renewal, run exits with 79 even if the command succeeds', async () => {
    const workspace = createWorkspace()
    // With this TTL no renewal is due, so only the release can discover the loss.
    const run = await startHolder(workspace, 'k', '--ttl', '1h')

    expect((await workspace.holdfast('revoke', 'k', '--force')).code).toBe(0)
    releaseHolders(workspace)

    expect(await run.exited).toMatchObject({
      code: 79,
      stderr: expect.stringContaining('the lease on "k" expired or was revoked before COMMAND exited'),
    })
  })

  it("if the store rejects the release, run reports it and keeps the command's exit code", async () => {
    const workspace = createWorkspace()
    const run = await startHolder(workspace, 'k')
    const db = new DatabaseSync(workspace.file('leases.db'))
    db.exec(`PRAGMA busy_timeout = 30000;
      CREATE TRIGGER refuse BEFORE UPDATE ON holdfast_lease BEGIN SELECT RAISE(ABORT, 'no writes today'); END`)
    db.close()

    releaseHolders(workspace)

    expect(await run.exited).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(/could not release the lease \(.*\); it will expire/),
    })
  })
})
