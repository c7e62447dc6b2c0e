// The command on other systems, which are simulated by changing what Node reports.
import { existsSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { expect, it, vi } from 'vitest'
import { defaultStorePath, sqliteUrlToPath } from '../../src/cli/stores/sqlite/url.js'
import { waitUntil } from '../servers/waiting.js'
import { createWorkspace, preload } from './harness.js'

it.each([
  ['run k -- true', 'running a command needs process groups'],
  ['demo', 'demo needs SIGSTOP'],
])('on Windows, %s says what is missing', async (words, message) => {
  const at = createWorkspace()
  preload(at, "Object.defineProperty(process, 'platform', { value: 'win32' })")
  expect(await at.holdfast(...words.split(' '))).toMatchObject({
    code: 70,
    stderr: `holdfast: ${message}, which Windows does not have: use WSL\n`,
  })
})

it.each([
  ['darwin', 'Library/Application Support'],
  ['win32', 'AppData/Local'],
] as const)('on %s, the default store is in %s', (name, folder) => {
  const spy = vi.spyOn(process, 'platform', 'get').mockReturnValue(name)
  const path = defaultStorePath({})
  spy.mockRestore()
  expect(path).toBe(join(homedir(), folder, 'holdfast/leases.db'))
})

it('a user without a home directory is asked to choose a store', async () => {
  const at = createWorkspace()
  delete at.env.HOLDFAST_STORE
  preload(at, "require('node:os').homedir = () => { throw new Error('ENOENT') }")
  expect(await at.holdfast('ls')).toMatchObject({
    code: 69,
    stderr: 'holdfast: this user has no home directory for leases: choose a store with --store or HOLDFAST_STORE\n',
  })
})

it('outside Windows, a drive letter and a backslash are ordinary parts of a file name', () => {
  expect(['file:///C:/a.db', 'sqlite:~\\a.db'].map(sqliteUrlToPath)).toEqual(['/C:/a.db', resolve('~\\a.db')])
})

it.each(['demo', 'ui --demo'])('without a usable temporary folder, %s names TMPDIR', async (words) => {
  const at = createWorkspace()
  at.env.TMPDIR = at.file('missing')
  expect(await at.holdfast(...words.split(' '))).toMatchObject({
    code: 70,
    stderr: expect.stringMatching(/^holdfast: .*missing" \(ENOENT\): set TMPDIR to a writable folder\n$/),
  })
})

it('if ui --demo cannot delete its open file, as on Windows, it exits with 0 and the folder disappears', async () => {
  const at = createWorkspace()
  const failing = "() => { throw Object.assign(new Error('EBUSY'), { code: 'EBUSY' }) }"
  preload(at, `if (process.argv.includes('--demo')) require('node:fs').rmSync = ${failing}`)
  const demo = at.start('ui', '--demo', '--port', '0')
  const file = await waitUntil('it listens', () => /^sqlite:(.*)\n/.exec(demo.stdout())?.[1])
  demo.kill('SIGINT')
  expect(await demo.exited).toMatchObject({ code: 0, stderr: '' })
  await waitUntil('the folder is deleted', () => !existsSync(dirname(file)))
})
