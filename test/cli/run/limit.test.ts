// `run --limit`, and the commands that show and revoke a key with several holders.
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, startHolder } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

it.concurrent('--limit 2 admits two commands, and a third only after the lease of a killed one has expired', async ({
  expect,
  onTestFinished,
}) => {
  const at = createWorkspace(onTestFinished)
  await startHolder(at, 'k', '--limit', '2')
  const second = await startHolder(at, 'k', '--limit', '2')
  expect((await at.holdfast('run', 'k', '--limit', '2', '--wait', '0s', '--', 'true')).code).toBe(75)
  second.kill('SIGTERM')
  await second.exited
  const killed = await startHolder(at, 'k', '--limit', '2', '--ttl', '8s')
  killed.kill('SIGKILL')
  expect((await at.holdfast('run', 'k', '--limit', '2', '--wait', '1m', '--', 'true')).code).toBe(0)
  expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
})

it.concurrent('revoke --wait waits for all holders, which exit with 79', async ({ expect, onTestFinished }) => {
  const at = createWorkspace(onTestFinished)
  const first = await startHolder(at, 'k', '--limit', '2', '--ttl', '24s', '--holder', 'a')
  const second = await startHolder(at, 'k', '--limit', '2', '--ttl', '30s', '--holder', 'b')
  expect((await at.holdfast('revoke', 'k', '--wait')).stdout).toContain('k is not held by a, b any more')
  expect(at.processes().filter(({ command }) => command.startsWith('sh'))).toEqual([])
  expect([(await first.exited).code, (await second.exited).code]).toEqual([79, 79])
})

it('ls, show and watch name every holder, and JSON has none of their claims', async () => {
  const at = createWorkspace()
  await startHolder(at, 'k', '--limit', 'Infinity', '--holder', 'a')
  const second = await startHolder(at, 'k', '--limit', '5', '--holder', 'b')
  expect((await runCliInProcess(at, 'ls')).stdout).toMatch(/\nk +a +\d+ .*\nk +b +\d+ .*\n$/)
  expect((await runCliInProcess(at, 'show', 'k')).stdout).toMatch(
    /holder +a \(token \d+, limit 1000, .*\nholder +b .*limit 5,/,
  )
  const { stdout } = await runCliInProcess(at, 'ls', '--json')
  expect(JSON.parse(stdout)).toMatchObject([{ holder: 'a', holders: [{ holder: 'a' }, { holder: 'b', limit: 5 }] }])
  expect(stdout).not.toContain('claim')
  const watch = at.start('watch', 'k')
  await waitUntil('watch shows both holders', () => watch.stdout().includes('held by a, b ('))
  second.kill('SIGTERM')
  await waitUntil('watch shows that one has left', () => watch.stdout().includes('held by a ('))
})

it.each(['0', '1001', '1.5'])('--limit %s is refused', async (limit) => {
  const { code, stderr } = await runCliInProcess(createWorkspace(), 'run', 'k', '--limit', limit, '--', 'true')
  expect([code, stderr]).toEqual([64, expect.stringContaining('--limit must be a whole number from 1 to 1000')])
})

it('a store without limits refuses --limit, and names the stores that have them', async () => {
  const store = 'quorum:sqlite:a.db,sqlite:b.db,sqlite:c.db'
  const { code, stderr } = await createWorkspace().holdfast('run', 'k', '--limit', '2', '--store', store, '--', 'true')
  expect([code, stderr]).toEqual([64, expect.stringMatching(/^holdfast: --limit .*Postgres/)])
})
