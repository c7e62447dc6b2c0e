// The CLI on Windows and macOS, and without a home directory or a temporary folder. Other systems are simulated by
// changing what Node reports.
import { existsSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { expect, it, vi } from 'vitest'
import { localStorePath, sqliteUrlToPath } from '../../src/cli/stores/sqlite/url.js'
import { waitUntil } from '../servers/waiting.js'
import { createWorkspace, preload } from './harness.js'

it.each([
  ['run k -- true', 'running a command needs process groups'],
  ['demo', 'demo needs SIGSTOP'],
])('on Windows, %s exits with 70 and names the missing feature', async (commandLine, message) => {
  const workspace = createWorkspace()
  preload(workspace, "Object.defineProperty(process, 'platform', { value: 'win32' })")

  expect(await workspace.holdfast(...commandLine.split(' '))).toMatchObject({
    code: 70,
    stderr: `holdfast: ${message}, which Windows does not have: use WSL\n`,
  })
})

// The step `runtimes` checks this on the real runtimes, for `elect` and `schedule` too.
it.each(['bun', 'deno'])('on %s, run exits with 70 and names Node', async (runtime) => {
  const workspace = createWorkspace()
  preload(workspace, `process.versions.${runtime} = '1.0.0'`)

  expect(await workspace.holdfast('run', 'k', '--', 'true')).toMatchObject({
    code: 70,
    stderr: 'holdfast: running a command is not supported on Bun or Deno: start holdfast with Node\n',
  })
})

it.each([
  ['darwin', 'Library/Application Support'],
  ['win32', 'AppData/Local'],
] as const)('on %s, the local store is in %s', (platform, folder) => {
  const spy = vi.spyOn(process, 'platform', 'get').mockReturnValue(platform)
  const path = localStorePath({})
  spy.mockRestore()

  expect(path).toBe(join(homedir(), folder, 'holdfast/leases.db'))
})

it('a user without a home directory is asked to choose a store', async () => {
  const workspace = createWorkspace()
  preload(workspace, "require('node:os').homedir = () => { throw new Error('ENOENT') }")

  expect(await workspace.holdfast('ls', '--store', 'local')).toMatchObject({
    code: 69,
    stderr: 'holdfast: this user has no home directory for leases: choose a store with --store or HOLDFAST_STORE\n',
  })
})

it('outside Windows, a drive letter and a backslash are ordinary parts of a file name', () => {
  expect(sqliteUrlToPath('file:///C:/a.db')).toBe('/C:/a.db')
  expect(sqliteUrlToPath('sqlite:~\\a.db')).toBe(resolve('~\\a.db'))
})

it.each(['demo', 'ui --demo'])(
  'without a usable temporary folder, %s asks the user to set TMPDIR',
  async (commandLine) => {
    const workspace = createWorkspace()
    workspace.env.TMPDIR = workspace.file('missing')

    expect(await workspace.holdfast(...commandLine.split(' '))).toMatchObject({
      code: 70,
      stderr: expect.stringMatching(/^holdfast: .*missing" \(ENOENT\): set TMPDIR to a writable folder\n$/),
    })
  },
)

it('if ui --demo cannot delete its open file, as on Windows, it exits with 0 and the folder disappears', async () => {
  const workspace = createWorkspace()
  const throwBusy = "() => { throw Object.assign(new Error('EBUSY'), { code: 'EBUSY' }) }"
  preload(workspace, `if (process.argv.includes('--demo')) require('node:fs').rmSync = ${throwBusy}`)
  const demo = workspace.start('ui', '--demo', '--port', '0')
  const storeFile = await waitUntil('the demo prints its store', () => /^sqlite:(.*)\n/.exec(demo.stdout())?.[1])

  demo.kill('SIGINT')

  expect(await demo.exited).toMatchObject({ code: 0, stderr: '' })
  await waitUntil('the folder is deleted', () => !existsSync(dirname(storeFile)))
})
