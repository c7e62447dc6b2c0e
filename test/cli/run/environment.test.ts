// The command under cron and in containers: no HOME, no writable folder, a full disk.
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { programPath, requires } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import { CLI_PATH, createWorkspace, startHolder, type Workspace } from '../harness.js'

const NODE = process.execPath

/** Runs holdfast as a user who has no entry in /etc/passwd, as containers often do. */
const asUnknownUser = (at: Workspace, env: NodeJS.ProcessEnv, ...args: string[]) => {
  requires('root')
  chmodSync(at.folder, 0o755)
  const user = ['--reuid=12345', '--regid=12345', '--clear-groups']
  return at.spawn(programPath('setpriv'), [...user, NODE, CLI_PATH, ...args], env).exited
}

/** Runs holdfast as a user who may read the test's folder and its files, and may not write them. */
async function asReader(at: Workspace, env: NodeJS.ProcessEnv, ...args: string[]) {
  for (const name of readdirSync(at.folder)) chmodSync(at.file(name), 0o444)
  if (process.getuid?.() === 0) return asUnknownUser(at, env, ...args)
  chmodSync(at.folder, 0o555)
  return at.spawn(NODE, [CLI_PATH, ...args], env).exited.finally(() => chmodSync(at.folder, 0o755))
}

it('without a home directory it asks for a store', async () => {
  const at = createWorkspace()
  const homeless = await asUnknownUser(at, { PATH: at.env.PATH }, 'run', 'k', '--', 'true')
  expect(homeless).toMatchObject({ code: 69, stderr: expect.stringMatching(/no home directory.*HOLDFAST_STORE\n$/) })
})

it('without the right to write in the home directory it asks for a store', async () => {
  const at = createWorkspace()
  const locked = await asReader(at, { PATH: at.env.PATH, HOME: at.folder }, 'run', 'k', '--', 'true')
  expect(locked).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/^holdfast: cannot create .*\(EACCES\): choose a store/),
  })
})

it('a read-only file that another process has open can be listed, not written, and doctor says so', async () => {
  const at = createWorkspace()
  await startHolder(at, 'k')
  const holdfast = (...args: string[]) => asReader(at, at.env, ...args)
  expect((await holdfast('ls', '--all')).stdout).toMatch(/\nk /)
  expect(await holdfast('run', 'other', '--', 'true')).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/cannot be written/),
  })
  expect((await holdfast('doctor')).stdout).toMatch(/problem +rights of this user +insufficient \(EACCES\)/)
})

it('a read-only file that no process has open cannot be listed, and the message says why', async () => {
  const at = createWorkspace()
  await at.holdfast('run', 'k', '--', 'true')
  // The driver of Node deletes these files when it closes the database. Other drivers leave them behind.
  for (const ending of ['wal', 'shm']) rmSync(at.file(`leases.db-${ending}`), { force: true })
  expect(await asReader(at, at.env, 'ls')).toMatchObject({
    code: 69,
    stderr: expect.stringMatching(/let this user write .* While no process has the file open, even reading it needs/),
  })
})

it('a working directory that has been deleted does not matter', async () => {
  const at = createWorkspace()
  mkdirSync(at.file('gone'))
  const script = `cd gone && rmdir ../gone && "${NODE}" "${CLI_PATH}" run k -- echo done`
  const run = at.spawn('sh', ['-c', script])
  expect(await run.exited).toMatchObject({ code: 0, stdout: 'done\n' })
  expect(existsSync(at.file('leases.db'))).toBe(true)
})

it('output that cannot be written is an error in one line', async () => {
  requires('/dev/full')
  const run = await createWorkspace().spawn('sh', ['-c', `"${NODE}" "${CLI_PATH}" ls > /dev/full`]).exited
  expect(run).toMatchObject({
    code: 70,
    stderr: expect.stringMatching(/holdfast: the output cannot be written: ENOSPC.*\n/),
  })
})

it.each([
  ['./my job', '#!/missing/bash\n'],
  ['job', '#!/bin/sh\r\n'],
])('if the interpreter of %s is missing (%j), the message names the #! line', async (command, text) => {
  const at = createWorkspace()
  at.env.PATH += `:${at.folder}`
  writeFileSync(at.file(command), text, { mode: 0o755 })
  expect(await at.holdfast('run', 'k', '--', command)).toMatchObject({
    code: 127,
    stderr: expect.stringMatching(/interpreter .* #! line.*CRLF/),
  })
})

it("a daemon does not inherit a script's copy of its output pipe, so the pipeline ends with the script", async () => {
  requires('linux')
  const at = createWorkspace()
  const daemon = 'setsid sleep 600 </dev/null >/dev/null 2>&1 &'
  const script = `{ exec 5>&1; "${NODE}" "${CLI_PATH}" run k -- sh -c '${daemon}' && echo ran; } | cat; echo ended`
  const pipeline = at.spawn('sh', ['-c', script])
  await waitUntil('the pipeline has ended', () => pipeline.stdout() === 'ran\nended\n')
})

it('COMMAND gets its grace period with a TTL that is longer than the timers of Node can wait', async () => {
  const at = createWorkspace()
  const command = at.script(
    'job',
    "trap 'sleep 0.2; echo cleaned; exit' TERM; echo ready; while :; do sleep 0.05; done",
  )
  const { code, stdout } = await at.holdfast('run', 'k', '--ttl', '40d', '--timeout', '500ms', '--', ...command)
  // On a stalled machine, SIGTERM can arrive before the shell has set its trap.
  expect([code, stdout]).toEqual([124, expect.stringMatching(/^$|cleaned/)])
})
