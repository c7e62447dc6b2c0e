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

const leaders = (at: Workspace) => parseOrderedTokens(at.lines('beats')).length

async function leaderAndStandby(at: Workspace, ttl: readonly string[], command = heartbeatCommand({ stubborn: true })) {
  const leader = at.start('elect', 'k', '--holder', 'first', ...ttl, '--', ...command)
  await waitUntil('the first process leads', () => leaders(at) === 1)
  const standby = at.start('elect', 'k', '--holder', 'second', ...LONG_TTL, '--', ...heartbeatCommand())
  await waitForWaiter(at, 'k', 'second')
  return { leader, standby }
}

it.concurrent('after kill -9 of the leader its command is ended, and then the standby takes over', async ({
  expect,
  onTestFinished,
}) => {
  const at = createWorkspace(onTestFinished)
  const { leader, standby } = await leaderAndStandby(at, SHORT_TTL)
  leader.kill('SIGKILL')
  await waitUntil('the standby leads', () => leaders(at) === 2)
  standby.kill('SIGINT')
  expect((await standby.exited).code).toBe(0)
  await waitForNoProcess(at)
  expect(leaders(at)).toBe(2)
})

it.concurrent('a frozen leader is replaced, stands by when it resumes, and can lead again', async ({
  expect,
  onTestFinished,
}) => {
  const at = createWorkspace(onTestFinished)
  const { leader, standby } = await leaderAndStandby(at, SHORT_TTL)
  await freezeHolder(at, leader.pid)
  await waitUntil('the standby leads', () => leaders(at) === 2)
  leader.kill('SIGCONT')
  await waitForWaiter(at, 'k', 'first')
  expect(leaders(at)).toBe(2)
  standby.kill('SIGTERM')
  await waitUntil('the first process leads again', () => leaders(at) === 3)
})

it.concurrent('a leader that loses the store ends its command, leads again, and can exit without the store', async ({
  expect,
  onTestFinished,
}) => {
  const server = await RedisServer.start()
  onTestFinished(() => server.stop())
  const at = createWorkspace(onTestFinished)
  at.env.HOLDFAST_STORE = `redis://127.0.0.1:${server.port}`
  const leader = at.start('elect', 'k', ...SHORT_TTL, '--', ...heartbeatCommand())
  await waitUntil('it leads', () => leaders(at) === 1)
  await server.freeze()
  await waitUntil('its command has ended', () => at.processes().length === 1)
  await server.thaw()
  await waitUntil('it leads again', () => leaders(at) === 2)
  await server.freeze()
  leader.kill('SIGTERM')
  expect((await leader.exited).code).toBe(0)
})

it.concurrent('revoke --wait returns when the leader has stopped, although the standby holds the key by then', async ({
  expect,
  onTestFinished,
}) => {
  const at = createWorkspace(onTestFinished)
  // The leader learns of the revocation at its next renewal.
  const { leader } = await leaderAndStandby(at, ['--ttl', '30s', '--grace', '200ms'])
  const { code, stdout } = await at.holdfast('revoke', 'k', '--wait')
  expect(at.processes().filter(({ command }) => command.startsWith('sh -c trap'))).toEqual([])
  expect([code, stdout]).toEqual([0, expect.stringMatching(/^revoked k, .*\nk is not held by first any more\n$/)])
  await waitUntil('the standby leads', () => leaders(at) === 2)
  await waitForWaiter(at, 'k', 'first')
  expect(leader.stderr()).toMatch(/revoked.*COMMAND was terminated/)
})

it('after SIGTERM the command may finish, beyond --grace, and only then is the lease released', async () => {
  const at = createWorkspace()
  const script = `trap 'echo term >> log' TERM; echo start >> log; while [ ! -e go ]; do sleep 0.05; done; echo end >> log`
  const leader = at.start('elect', 'k', '--ttl', '1h', '--grace', '0s', '--', 'sh', '-c', script)
  await waitUntil('the command runs', () => at.lines('log').length === 1)
  leader.kill('SIGTERM')
  await waitUntil('the command has the signal', () => at.lines('log').length === 2)
  const next = at.start('run', 'k', '--holder', 'next', '--wait', '1m', '--', 'sh', '-c', 'echo next >> log')
  await waitForWaiter(at, 'k', 'next')
  writeFileSync(at.file('go'), '')
  expect([(await leader.exited).code, (await next.exited).code]).toEqual([0, 0])
  expect(at.lines('log')).toEqual(['start', 'term', 'end', 'next'])
})

it('a standby exits with 0 on SIGTERM, and leaves the queue', async () => {
  const at = createWorkspace()
  const { standby } = await leaderAndStandby(at, LONG_TTL)
  standby.kill('SIGTERM')
  expect(await standby.exited).toMatchObject({ code: 0, stdout: '', stderr: '' })
  expect(JSON.parse((await at.holdfast('show', 'k', '--json')).stdout)).toMatchObject({ holder: 'first', waiters: [] })
})

it('a SIGUSR1 that a standby receives does not kill the command that it starts later', async () => {
  const at = createWorkspace()
  const { leader, standby } = await leaderAndStandby(at, LONG_TTL, heartbeatCommand())
  standby.kill('SIGUSR1')
  leader.kill('SIGTERM')
  await waitUntil(
    'the standby has led for a while',
    () => leaders(at) > 1 && new Set(at.lines('beats').slice(-6)).size === 1,
  )
  expect([leaders(at), standby.stderr()]).toEqual([2, ''])
})

it('a failing command is restarted with a new token and a growing pause', async () => {
  const at = createWorkspace()
  const leader = at.start('elect', 'k', '--', 'sh', '-c', 'echo $HOLDFAST_TOKEN >> beats; exit 3')
  await waitUntil('it has failed twice', () => leader.stderr().split('\n').length > 2)
  expect(leader.stderr().split('\n').slice(0, 2)).toEqual(
    [1, 2].map((pause) => `holdfast: COMMAND exited with 3; trying again in ${pause} s`),
  )
  expect(leaders(at)).toBeGreaterThanOrEqual(2)
})

it('a command that is missing or not executable is reported before the store is opened', async () => {
  const at = createWorkspace()
  writeFileSync(at.file('plain'), '')
  expect(await at.holdfast('elect', 'k', '--', 'missing')).toMatchObject({
    code: 127,
    stderr: 'holdfast: "missing" was not found: check its name and PATH\n',
  })
  expect((await at.holdfast('elect', 'k', '--', './plain')).code).toBe(126)
  expect(at.read('leases.db')).toBe('')
})
