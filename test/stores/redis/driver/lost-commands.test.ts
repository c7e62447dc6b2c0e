// ioredis can lose a command without ever rejecting it. Later calls must not depend on that command.
import { Redis } from 'ioredis5'
import { describe, it, type TestContext, vi } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { deferred } from '../../../../src/core/deferred.js'
import { redisFence, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { FIRST_RESPONSE_TIMEOUT_MS } from '../../../../src/stores/shared/connection-replacer.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { makeAcquireRequest, makeGrant } from '../harness.js'
import { noop, RECOVERY_TIMEOUT_MS, startProxy, startServer } from './recovery.js'

async function setUp(test: TestContext) {
  const server = await startServer(test)
  const proxy = await startProxy(server, test)
  const client = new Redis(proxy.port, proxy.host, { autoResendUnfulfilledCommands: false }).on('error', noop)
  test.onTestFinished(() => client.disconnect())
  await client.ping()
  /** Breaks the connection during the first command of `call`, and resolves when the client has connected again. */
  async function loseFirstCommand(call: () => Promise<unknown>): Promise<void> {
    proxy.swallowReplies()
    call().catch(noop)
    await waitUntil('the lost response', () => proxy.counts.bytesSwallowed > 0)
    proxy.heal()
    await new Promise((resolve) => client.once('ready', resolve))
  }
  return { server, client, loseFirstCommand }
}

describe.concurrent('the check of the server', { timeout: 2 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(['store', 'records', 'fence'] as const)(
    '%s: calls work after the first command was lost',
    async (name, test) => {
      const { client, loseFirstCommand } = await setUp(test)
      const [store, records, fence] = [redisStore(client), redisRecords(client), redisFence(client)]
      const calls = { store: () => store.inspect('key'), records: () => records.inspect('key'), fence: fence.install }
      await loseFirstCommand(calls[name])
      let hasSucceeded = false
      await waitUntil('a successful call', () => {
        calls[name]().then(() => {
          hasSucceeded = true
        }, noop)
        return hasSucceeded
      })
    },
  )

  it('a watch whose first command was lost subscribes after a minute', async (test) => {
    const { server, client, loseFirstCommand } = await setUp(test)
    const clock = new VirtualClock()
    const store = redisStore(client, { clock })
    test.onTestFinished(() => store.close())
    const connects = vi.spyOn(client, 'duplicate')
    await loseFirstCommand(() => store.watch('key', { claim: 'a', signal: test.signal })[Symbol.asyncIterator]().next())
    await waitUntil('the connection for wake-ups', async () => {
      await clock.advance(FIRST_RESPONSE_TIMEOUT_MS / 4)
      return connects.mock.calls.length > 0
    })
    await waitUntil(
      'the subscription',
      async () => (await redisCli(server.port, 'pubsub', 'channels')) === 'holdfast:key',
    )
  })
})

it('concurrent first calls share one check of the server', async (test) => {
  const { client } = await setUp(test)
  const stopped = vi.spyOn(systemClock, 'monoMs').mockReturnValue(systemClock.monoMs())
  test.onTestFinished(() => stopped.mockRestore())
  const sent = vi.spyOn(client, 'call')
  const store = redisStore(client)
  await Promise.all([
    store.acquire(makeAcquireRequest('key', 'a')),
    store.release(makeGrant('key', 'a')),
    store.inspect('key'),
  ])
  test.expect(sent.mock.calls.filter(([name]) => name === 'info')).toHaveLength(1)
})

it('calls keep sharing a running check of the server after an older check has failed', async (test) => {
  const { client } = await setUp(test)
  const startMs = systemClock.monoMs()
  const now = vi.spyOn(systemClock, 'monoMs').mockReturnValue(startMs)
  test.onTestFinished(() => now.mockRestore())
  const [failure, response] = [deferred(), deferred()]
  const sent = vi
    .spyOn(client, 'call')
    .mockImplementationOnce(() => failure.promise.then(() => Promise.reject(new Error('Command timed out'))))
    .mockImplementationOnce(() => response.promise.then(() => client.info('server')))
  const store = redisStore(client)

  const older = store.serverId()
  now.mockReturnValue(startMs + 60_000)
  const newer = store.serverId()
  failure.resolve()
  await test.expect(older).rejects.toThrow()
  const joined = store.serverId()
  test.expect(sent).toHaveBeenCalledTimes(2)
  response.resolve()
  test.expect(await joined).toBe(await newer)
})
