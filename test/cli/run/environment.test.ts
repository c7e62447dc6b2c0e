// The CLI in the conditions of cron and containers: no HOME, no writable folder, a full disk, a missing interpreter.
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { programPath, requires } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import { CLI_PATH, createWorkspace, startHolder, type Workspace } from '../harness.js'

const NODE = process.execPath

/** Runs holdfast as a user who has no entry in /etc/passwd, as containers often do. */
const runAsUnknownUser = (workspace: Workspace, env: NodeJS.ProcessEnv, ...args: string[]) => {
  requires('root')
  chmodSync(workspace.folder, 0o755)
  const userOptions = ['--reuid=12345', '--regid=12345', '--clear-groups']
  return workspace.spawn(programPath('setpriv'), [...userOptions, NODE, CLI_PATH, ...args], env).exited
}

/** Runs holdfast as a user who may read the test's folder and its files, and may not write them. */
async function runAsReadOnlyUser(workspace: Workspace, env: NodeJS.ProcessEnv, ...args: string[]) {
  for (const name of readdirSync(workspace.folder)) chmodSync(workspace.file(name), 0o444)
  if (process.getuid?.() === 0) return runAsUnknownUser(workspace, env, ...args)
  chmodSync(workspace.folder, 0o555)
  return workspace.spawn(NODE, [CLI_PATH, ...args], env).exited.finally(() => chmodSync(workspace.folder, 0o755))
}

it('without a home directory, run asks the user to choose a store', async () => {
  const workspace = createWorkspace()

  const result = await runAsUnknownUser(
    workspace,
    { PATH: workspace.env.PATH },
    'run',
    'k',
    '--store=local',
    '--',
    'true',
  )

  expect(result).toMatchObject({ code: 69, stderr: expect.stringMatching(/no home directory.*HOLDFAST_STORE\n$/) })
})

it('if the home directory is read-only, run asks the user to choose a store', async () => {
  const workspace = createWorkspace()

  const result = await runAsReadOnlyUser(
    workspace,
    { PATH: workspace.env.PATH, HOME: workspace.folder },
    'run',
    'k',
    '--store=local',
    '--',
    'true',
  )

  expect(result).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/^holdfast: cannot create .*\(EACCES\): choose a store/),
  })
})

it('a read-only file that another process has open can be listed but not written, and doctor says so', async () => {
  const workspace = createWorkspace()
  await startHolder(workspace, 'k')
  const runReadOnly = (...args: string[]) => runAsReadOnlyUser(workspace, workspace.env, ...args)

  expect((await runReadOnly('ls', '--all')).stdout).toMatch(/\nk /)
  expect(await runReadOnly('run', 'other', '--', 'true')).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/cannot be written/),
  })
  expect((await runReadOnly('doctor')).stdout).toMatch(/problem +rights of this user +insufficient \(EACCES\)/)
})

it('a read-only file that no process has open cannot be listed, and the message says why', async () => {
  const workspace = createWorkspace()
  await workspace.holdfast('run', 'k', '--', 'true')
  // Node's own driver deletes these files when it closes the database. Other drivers leave them behind.
  for (const suffix of ['wal', 'shm']) rmSync(workspace.file(`leases.db-${suffix}`), { force: true })

  expect(await runAsReadOnlyUser(workspace, workspace.env, 'ls')).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/let this user write .* While no process has the file open, even reading it needs/),
  })
})

it('run works in a working directory that has been deleted', async () => {
  const workspace = createWorkspace()
  mkdirSync(workspace.file('gone'))
  const script = `cd gone && rmdir ../gone && "${NODE}" "${CLI_PATH}" run k -- echo done`

  const run = workspace.spawn('sh', ['-c', script])

  expect(await run.exited).toMatchObject({ code: 0, stdout: 'done\n' })
  expect(existsSync(workspace.file('leases.db'))).toBe(true)
})

it('if stdout cannot be written, the CLI reports it and exits with 70', async () => {
  requires('/dev/full')

  const result = await createWorkspace().spawn('sh', ['-c', `"${NODE}" "${CLI_PATH}" ls > /dev/full`]).exited

  expect(result).toMatchObject({
    code: 70,
    stderr: expect.stringMatching(/holdfast: the output cannot be written: ENOSPC.*\n/),
  })
})

it.each([
  ['./my job', '#!/missing/bash\n'],
  ['job', '#!/bin/sh\r\n'],
])('if the interpreter of %s is missing (%j), the message names the #! line', async (command, shebang) => {
  const workspace = createWorkspace()
  workspace.env.PATH += `:${workspace.folder}`
  writeFileSync(workspace.file(command), shebang, { mode: 0o755 })

  expect(await workspace.holdfast('run', 'k', '--', command)).toMatchObject({
    code: 127,
    stderr: expect.stringMatching(/interpreter .* #! line.*CRLF/),
  })
})

it("a daemon does not inherit a script's copy of its output pipe, so the pipeline ends with the script", async () => {
  requires('linux')
  const workspace = createWorkspace()
  const daemon = 'setsid sleep 600 </dev/null >/dev/null 2>&1 &'
  // Descriptor 5 is a copy of the pipe to `cat`. If the daemon inherited it, `cat` would keep waiting for input.
  const script = `{ exec 5>&1; "${NODE}" "${CLI_PATH}" run k -- sh -c '${daemon}' && echo ran; } | cat; echo ended`

  const pipeline = workspace.spawn('sh', ['-c', script])

  await waitUntil('the pipeline has ended', () => pipeline.stdout() === 'ran\nended\n')
})

it('COMMAND gets its grace period even if the TTL exceeds the longest delay of a Node timer', async () => {
  const workspace = createWorkspace()
  const command = workspace.script(
    'job',
    "trap 'sleep 0.2; echo cleaned; exit' TERM; echo ready; while :; do sleep 0.05; done",
  )

  const { code, stdout } = await workspace.holdfast('run', 'k', '--ttl', '40d', '--timeout', '500ms', '--', ...command)

  expect(code).toBe(124)
  // On a stalled machine, SIGTERM can arrive before the shell has set its trap.
  expect(stdout).toMatch(/^$|cleaned/)
})
