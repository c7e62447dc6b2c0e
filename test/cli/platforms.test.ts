// The command on other systems, which are simulated by changing what Node reports.
import { homedir } from 'node:os'
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { defaultPath } from '../../src/cli/stores/sqlite/url.js'
import { place, preload } from './harness.js'

it.each([
  ['run k -- true', 'running a command needs process groups'],
  ['demo', 'demo needs SIGSTOP'],
])('on Windows, %s says what is missing', async (words, message) => {
  const at = place()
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
  const path = defaultPath({})
  spy.mockRestore()
  expect(path).toBe(join(homedir(), folder, 'holdfast/leases.db'))
})

it('a user without a home directory is asked to choose a store', async () => {
  const at = place()
  delete at.env.HOLDFAST_STORE
  preload(at, "require('node:os').homedir = () => { throw new Error('ENOENT') }")
  expect(await at.holdfast('ls')).toMatchObject({
    code: 69,
    stderr: 'holdfast: this user has no home directory for leases: choose a store with --store or HOLDFAST_STORE\n',
  })
})
