// `run --limit`, and the commands that show and revoke a key with several holders.
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, startHolder } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

it.concurrent('--limit 2 admits two commands, and a killed holder keeps its permit until its lease expires', async ({
  expect,
  onTestFinished,
}) => {
  const workspace = createWorkspace(onTestFinished)
  await startHolder(workspace, 'k', '--limit', '2')
  const second = await startHolder(workspace, 'k', '--limit', '2')
  expect((await workspace.holdfast('run', 'k', '--limit', '2', '--wait', '0s', '--', 'true')).code).toBe(75)

  second.kill('SIGTERM')
  await second.exited
  const killed = await startHolder(workspace, 'k', '--limit', '2', '--ttl', '8s')

  killed.kill('SIGKILL')
  expect((await workspace.holdfast('run', 'k', '--limit', '2', '--wait', '1m', '--', 'true')).code).toBe(0)

  // A run without --limit needs the key to itself, and the first holder is still running.
  expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

  // This lease cannot expire during the test.
  const killedWithLongTtl = await startHolder(workspace, 'k', '--limit', '2', '--ttl', '1h')
  killedWithLongTtl.kill('SIGKILL')
  await killedWithLongTtl.exited
  expect((await workspace.holdfast('run', 'k', '--limit', '2', '--wait', '0s', '--', 'true')).code).toBe(75)
})

it.concurrent('revoke --wait waits for all holders, which exit with 79', async ({ expect, onTestFinished }) => {
  const workspace = createWorkspace(onTestFinished)
  // A holder learns of the revocation at its next renewal, so different TTLs make them stop at different times.
  const first = await startHolder(workspace, 'k', '--limit', '2', '--ttl', '24s', '--holder', 'a')
  const second = await startHolder(workspace, 'k', '--limit', '2', '--ttl', '30s', '--holder', 'b')

  expect((await workspace.holdfast('revoke', 'k', '--wait')).stdout).toContain('k is not held by a, b any more')

  expect(workspace.processes().filter(({ command }) => command.startsWith('sh'))).toEqual([])
  expect((await first.exited).code).toBe(79)
  expect((await second.exited).code).toBe(79)
})

it('ls, show and watch name every holder, and JSON has none of their claims', async () => {
  const workspace = createWorkspace()
  await startHolder(workspace, 'k', '--limit', 'Infinity', '--holder', 'a')
  const second = await startHolder(workspace, 'k', '--limit', '5', '--holder', 'b')

  expect((await runCliInProcess(workspace, 'ls')).stdout).toMatch(/\nk +a +\d+ .*\nk +b +\d+ .*\n$/)
  expect((await runCliInProcess(workspace, 'show', 'k')).stdout).toMatch(
    /holder +a \(token \d+, limit 1000, .*\nholder +b .*limit 5,/,
  )

  const { stdout } = await runCliInProcess(workspace, 'ls', '--json')
  expect(JSON.parse(stdout)).toMatchObject([{ holder: 'a', holders: [{ holder: 'a' }, { holder: 'b', limit: 5 }] }])
  expect(stdout).not.toContain('claim')

  const watch = workspace.start('watch', 'k')
  await waitUntil('watch shows both holders', () => watch.stdout().includes('held by a, b ('))

  second.kill('SIGTERM')
  await waitUntil('watch shows that one has left', () => watch.stdout().includes('held by a ('))
})

it.each(['0', '1001', '1.5'])('--limit %s is rejected as a usage error', async (limit) => {
  const { code, stderr } = await runCliInProcess(createWorkspace(), 'run', 'k', '--limit', limit, '--', 'true')

  expect(code).toBe(64)
  expect(stderr).toContain('--limit must be a whole number from 1 to 1000')
})

it('a store without semaphores rejects --limit, and the error names the stores that support it', async () => {
  const store = 'quorum:sqlite:a.db,sqlite:b.db,sqlite:c.db'

  const { code, stderr } = await createWorkspace().holdfast('run', 'k', '--limit', '2', '--store', store, '--', 'true')

  expect(code).toBe(64)
  expect(stderr).toMatch(/^holdfast: --limit .*Postgres/)
})
