// `holdfast elect` with real processes that are stopped, killed, frozen and revoked. The command keeps appending its
// token to a file, so two leaders at once would show as alternating tokens.
import { writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import {
  createWorkspace,
  heartbeatCommand,
  parseOrderedTokens,
  SHORT_TTL,
  type Workspace,
  waitForNoProcess,
  waitForWaiter,
} from '../harness.js'
import { freezeHolder } from '../store-lock.js'

const LONG_TTL = ['--ttl', '1h']

/** Counts the terms in which a command has written. Throws if two terms overlap. */
const countTerms = (workspace: Workspace) => parseOrderedTokens(workspace.lines('beats')).length

/** Starts the leader "first", then the standby "second". By default, the leader's command ignores SIGTERM. */
async function startLeaderAndStandby(
  workspace: Workspace,
  leaderOptions: readonly string[],
  command = heartbeatCommand({ stubborn: true }),
) {
  const leader = workspace.start('elect', 'k', '--holder', 'first', ...leaderOptions, '--', ...command)
  await waitUntil('the first process leads', () => countTerms(workspace) === 1)

  const standby = workspace.start('elect', 'k', '--holder', 'second', ...LONG_TTL, '--', ...heartbeatCommand())
  await waitForWaiter(workspace, 'k', 'second')
  return { leader, standby }
}

it.concurrent('after kill -9 of the leader, its command is terminated before the standby takes over', async ({
  expect,
  onTestFinished,
}) => {
  const workspace = createWorkspace(onTestFinished)
  const { leader, standby } = await startLeaderAndStandby(workspace, SHORT_TTL)

  leader.kill('SIGKILL')
  await waitUntil('the standby leads', () => countTerms(workspace) === 2)

  standby.kill('SIGINT')
  expect((await standby.exited).code).toBe(0)
  await waitForNoProcess(workspace)
  expect(countTerms(workspace)).toBe(2)
})

it.concurrent('a frozen leader is replaced, stands by when it resumes, and can lead again', async ({
  expect,
  onTestFinished,
}) => {
  const workspace = createWorkspace(onTestFinished)
  const { leader, standby } = await startLeaderAndStandby(workspace, SHORT_TTL)

  await freezeHolder(workspace, leader.pid)
  await waitUntil('the standby leads', () => countTerms(workspace) === 2)

  leader.kill('SIGCONT')
  await waitForWaiter(workspace, 'k', 'first')
  expect(countTerms(workspace)).toBe(2)

  standby.kill('SIGTERM')
  await waitUntil('the first process leads again', () => countTerms(workspace) === 3)
})

it.concurrent('in a store outage, a leader stops its command, leads again afterwards, and can still exit', async ({
  expect,
  onTestFinished,
}) => {
  const server = await RedisServer.start()
  onTestFinished(() => server.stop())
  const workspace = createWorkspace(onTestFinished)
  workspace.env.HOLDFAST_STORE = `redis://127.0.0.1:${server.port}`

  const leader = workspace.start('elect', 'k', ...SHORT_TTL, '--', ...heartbeatCommand())
  await waitUntil('the process leads', () => countTerms(workspace) === 1)

  await server.freeze()
  await waitUntil('only the holdfast process is left', () => workspace.processes().length === 1)

  await server.thaw()
  await waitUntil('the process leads again', () => countTerms(workspace) === 2)

  await server.freeze()
  leader.kill('SIGTERM')
  expect((await leader.exited).code).toBe(0)
})

it.concurrent('revoke --wait returns when the leader has stopped, although the standby holds the key by then', async ({
  expect,
  onTestFinished,
}) => {
  const workspace = createWorkspace(onTestFinished)
  // The leader learns of the revocation at its next renewal.
  const { leader } = await startLeaderAndStandby(workspace, ['--ttl', '30s', '--grace', '200ms'])

  const { code, stdout } = await workspace.holdfast('revoke', 'k', '--wait')

  // Only the leader's command has a trap.
  expect(workspace.processes().filter(({ command }) => command.startsWith('sh -c trap'))).toEqual([])
  expect(code).toBe(0)
  expect(stdout).toMatch(/^revoked k, .*\nk is not held by first any more\n$/)

  await waitUntil('the standby leads', () => countTerms(workspace) === 2)
  await waitForWaiter(workspace, 'k', 'first')
  expect(leader.stderr()).toMatch(/revoked.*COMMAND was terminated/)
})

it('after SIGTERM, elect holds the lease until its command has finished, even beyond --grace', async () => {
  const workspace = createWorkspace()
  const script = `trap 'echo term >> log' TERM; echo start >> log; while [ ! -e go ]; do sleep 0.05; done; echo end >> log`
  const leader = workspace.start('elect', 'k', '--ttl', '1h', '--grace', '0s', '--', 'sh', '-c', script)
  await waitUntil('the command runs', () => workspace.lines('log').length === 1)

  // The command logs the signal and keeps running, while another process queues for the key.
  leader.kill('SIGTERM')
  await waitUntil('the command has received the signal', () => workspace.lines('log').length === 2)
  const next = workspace.start('run', 'k', '--holder', 'next', '--wait', '1m', '--', 'sh', '-c', 'echo next >> log')
  await waitForWaiter(workspace, 'k', 'next')

  writeFileSync(workspace.file('go'), '')
  expect((await leader.exited).code).toBe(0)
  expect((await next.exited).code).toBe(0)
  expect(workspace.lines('log')).toEqual(['start', 'term', 'end', 'next'])
})

it('a standby exits with 0 on SIGTERM, and leaves the queue', async () => {
  const workspace = createWorkspace()
  const { standby } = await startLeaderAndStandby(workspace, LONG_TTL)

  standby.kill('SIGTERM')

  expect(await standby.exited).toMatchObject({ code: 0, stdout: '', stderr: '' })
  expect(JSON.parse((await workspace.holdfast('show', 'k', '--json')).stdout)).toMatchObject({
    holder: 'first',
    waiters: [],
  })
})

it('a SIGUSR1 that a standby receives does not kill the command that it starts later', async () => {
  const workspace = createWorkspace()
  const { leader, standby } = await startLeaderAndStandby(workspace, LONG_TTL, heartbeatCommand())

  standby.kill('SIGUSR1')
  leader.kill('SIGTERM')
  await waitUntil(
    'the standby has led for a while',
    () => countTerms(workspace) > 1 && new Set(workspace.lines('beats').slice(-6)).size === 1,
  )

  // A killed command would be reported, and restarted in a third term.
  expect(countTerms(workspace)).toBe(2)
  expect(standby.stderr()).toBe('')
})

it('a failing command is restarted with a new token and a growing delay', async () => {
  const workspace = createWorkspace()
  const leader = workspace.start('elect', 'k', '--', 'sh', '-c', 'echo $HOLDFAST_TOKEN >> beats; exit 3')

  await waitUntil('the command has failed twice', () => leader.stderr().split('\n').length > 2)

  expect(leader.stderr().split('\n').slice(0, 2)).toEqual(
    [1, 2].map((seconds) => `holdfast: COMMAND exited with 3; trying again in ${seconds} s`),
  )
  expect(countTerms(workspace)).toBeGreaterThanOrEqual(2)
})

it('elect reports a missing or non-executable command before it opens the store', async () => {
  const workspace = createWorkspace()
  writeFileSync(workspace.file('plain'), '')

  expect(await workspace.holdfast('elect', 'k', '--', 'missing')).toMatchObject({
    code: 127,
    stderr: 'holdfast: "missing" was not found: check its name and PATH\n',
  })
  expect((await workspace.holdfast('elect', 'k', '--', './plain')).code).toBe(126)
  expect(workspace.read('leases.db')).toBe('')
})
