// Checks that the read-only commands leave a store unchanged.
import { expect } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import type { Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

/**
 * Runs `ls`, `show`, `watch`, `doctor`, and `revoke` of an unknown key on an empty store. Then runs `ls`, `show` and
 * `doctor` again once the store has a lease. `dumpStore` returns everything that is in the store.
 */
export async function expectReadsChangeNothing(workspace: Workspace, dumpStore: () => Promise<unknown>): Promise<void> {
  const emptyDump = await dumpStore()
  expect(await runCliInProcess(workspace, 'ls')).toMatchObject({ code: 0, stderr: 'holdfast: no leases are held\n' })
  expect(JSON.parse((await runCliInProcess(workspace, 'ls', '--all', '--json')).stdout)).toEqual([])
  expect((await runCliInProcess(workspace, 'show', 'k')).code).toBe(1)
  expect((await runCliInProcess(workspace, 'revoke', 'k')).code).toBe(1)
  expect(await runCliInProcess(workspace, 'doctor')).toMatchObject({ code: 0, stderr: '' })
  const watch = workspace.start('watch', 'k')
  await waitUntil('watch has started', () => watch.stdout().includes('unknown'))
  expect(await dumpStore()).toEqual(emptyDump)

  expect((await workspace.holdfast('run', 'k', '--', 'true')).code).toBe(0)
  await waitUntil('watch shows the lease', () => watch.stdout().split('\n').length > 2)
  watch.kill('SIGINT')
  expect((await watch.exited).code).toBe(0)
  const dumpWithLease = await dumpStore()
  expect(dumpWithLease).not.toEqual(emptyDump)

  for (const command of [['ls', '--all'], ['show', 'k'], ['doctor']]) {
    expect(await runCliInProcess(workspace, ...command)).toMatchObject({ code: 0, stderr: '' })
  }
  expect(await dumpStore()).toEqual(dumpWithLease)
}
