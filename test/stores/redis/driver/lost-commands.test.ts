// ioredis can lose a command without ever rejecting it. The first command of each store is the server check, an INFO
// that all its calls wait for. Later calls must not hang if that command is lost.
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
  // With this option, a command that is in flight when the connection breaks stays pending forever.
  const client = new Redis(proxy.port, proxy.host, { autoResendUnfulfilledCommands: false }).on('error', noop)
  test.onTestFinished(() => client.disconnect())
  await client.ping()

  /** Breaks the connection during the first command of `call`, and resolves when the client has connected again. */
  async function loseFirstCommand(call: () => Promise<unknown>): Promise<void> {
    proxy.swallowReplies()
    call().catch(noop)
    await waitUntil('the lost response', () => proxy.counts.bytesSwallowed > 0)
    proxy.heal() // Resets the connection that lost a reply.
    await new Promise((resolve) => client.once('ready', resolve))
  }
  return { server, client, loseFirstCommand }
}

describe.concurrent('a lost server check', { timeout: 2 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(['store', 'records', 'fence'] as const)(
    '%s: a later call succeeds after the first command was lost',
    async (feature, test) => {
      const { client, loseFirstCommand } = await setUp(test)
      const store = redisStore(client)
      const records = redisRecords(client)
      const fence = redisFence(client)
      const calls = { store: () => store.inspect('key'), records: () => records.inspect('key'), fence: fence.install }

      await loseFirstCommand(calls[feature])

      // The calls are not awaited, because those in the first second join the lost check and never finish.
      let hasSucceeded = false
      await waitUntil('a successful call', () => {
        calls[feature]().then(() => {
          hasSucceeded = true
        }, noop)
        return hasSucceeded
      })
    },
  )

  it('a watch whose first command was lost times out, and then subscribes', async (test) => {
    const { server, client, loseFirstCommand } = await setUp(test)
    const clock = new VirtualClock()
    const store = redisStore(client, { clock })
    test.onTestFinished(() => store.close())
    const duplicate = vi.spyOn(client, 'duplicate')

    await loseFirstCommand(() => store.watch('key', { claim: 'a', signal: test.signal })[Symbol.asyncIterator]().next())

    // The timeout is a minute. The clock stops once the store connects, so that the subscription does not time out too.
    await waitUntil('the Pub/Sub connection', async () => {
      await clock.advance(FIRST_RESPONSE_TIMEOUT_MS / 4)
      return duplicate.mock.calls.length > 0
    })
    await waitUntil(
      'the subscription',
      async () => (await redisCli(server.port, 'pubsub', 'channels')) === 'holdfast:key',
    )
  })
})

it('concurrent first calls share one server check', async (test) => {
  const { client } = await setUp(test)
  // Calls share a check only within a second of its start, so the clock is stopped.
  const monoMs = vi.spyOn(systemClock, 'monoMs').mockReturnValue(systemClock.monoMs())
  test.onTestFinished(() => monoMs.mockRestore())
  const sendCommand = vi.spyOn(client, 'call')
  const store = redisStore(client)

  await Promise.all([
    store.acquire(makeAcquireRequest('key', 'a')),
    store.release(makeGrant('key', 'a')),
    store.inspect('key'),
  ])

  test.expect(sendCommand.mock.calls.filter(([name]) => name === 'info')).toHaveLength(1)
})

it('calls keep sharing a running server check after an older check has failed', async (test) => {
  const { client } = await setUp(test)
  const startMs = systemClock.monoMs()
  const monoMs = vi.spyOn(systemClock, 'monoMs').mockReturnValue(startMs)
  test.onTestFinished(() => monoMs.mockRestore())
  const failOlderCheck = deferred()
  const passNewerCheck = deferred()
  const sendCommand = vi
    .spyOn(client, 'call')
    .mockImplementationOnce(() => failOlderCheck.promise.then(() => Promise.reject(new Error('Command timed out'))))
    .mockImplementationOnce(() => passNewerCheck.promise.then(() => client.info('server')))
  const store = redisStore(client)

  // The second call comes too late to share the first check, so it starts another.
  const olderCall = store.serverId()
  monoMs.mockReturnValue(startMs + 60_000)
  const newerCall = store.serverId()
  failOlderCheck.resolve()
  await test.expect(olderCall).rejects.toThrow()

  const joiningCall = store.serverId()
  test.expect(sendCommand).toHaveBeenCalledTimes(2)

  passNewerCheck.resolve()
  test.expect(await joiningCall).toBe(await newerCall)
})
