// Checks that the commands that read leave a store unchanged.
import { expect } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import type { Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

/** Runs all commands that read on an empty store and on one with a lease. `contents`: everything in the store. */
export async function expectReadsChangeNothing(at: Workspace, contents: () => Promise<unknown>): Promise<void> {
  const before = await contents()
  expect(await runCliInProcess(at, 'ls')).toMatchObject({ code: 0, stderr: 'holdfast: no leases are held\n' })
  expect(JSON.parse((await runCliInProcess(at, 'ls', '--all', '--json')).stdout)).toEqual([])
  expect((await runCliInProcess(at, 'show', 'k')).code).toBe(1)
  expect((await runCliInProcess(at, 'revoke', 'k')).code).toBe(1)
  expect(await runCliInProcess(at, 'doctor')).toMatchObject({ code: 0, stderr: '' })
  const watch = at.start('watch', 'k')
  await waitUntil('it watches', () => watch.stdout().includes('unknown'))
  expect(await contents()).toEqual(before)

  expect((await at.holdfast('run', 'k', '--', 'true')).code).toBe(0)
  await waitUntil('the lease is seen', () => watch.stdout().split('\n').length > 2)
  watch.kill('SIGINT')
  expect((await watch.exited).code).toBe(0)
  const used = await contents()
  expect(used).not.toEqual(before)
  for (const command of [['ls', '--all'], ['show', 'k'], ['doctor']]) {
    expect(await runCliInProcess(at, ...command)).toMatchObject({ code: 0, stderr: '' })
  }
  expect(await contents()).toEqual(used)
}
