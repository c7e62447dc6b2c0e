// A failover behind one address and a silent connection, with the application's own client: the clients of the docs
// recover, others get an error that names the remedy, and the store replaces the connections that it has opened.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Redis, type RedisOptions } from 'ioredis'
import { Redis as Redis5 } from 'ioredis5'
import { createClient } from 'redis'
import { createClient as createClient5 } from 'redis5'
import { describe, it, type TestContext, vi } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { messageOf } from '../../../../src/core/causes.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { type RedisClient, redisCacheStore, redisStore } from '../../../../src/stores/redis/index.js'
import { ROOT } from '../../../runner/projects.js'
import { waitUntil } from '../../../servers/redis.js'
import { RedisAddress } from '../../../servers/redis-address.js'
import { clientKind } from '../clients.js'
import { fresh } from '../harness.js'

vi.setConfig({ maxConcurrency: 16 })

const RESUME_MS = 60_000
const quiet = () => {}

/** Evaluates the first piece of a page that matches `pattern`. */
function fromPage<Value>(page: string, pattern: RegExp, scope: object = {}): Value {
  const code = pattern.exec(readFileSync(join(ROOT, 'docs', page), 'utf8'))?.[1]
  if (code === undefined) throw new Error(`${page} has no code that matches ${pattern}`)
  return new Function(...Object.keys(scope), `return ${code}`)(...Object.values(scope))
}

const optionsOf = (page: string) => fromPage<RedisOptions>(page, /new Redis\([^,\n]*, (\{\n.*?\n\})\)/s)

async function startAddress({ onTestFinished }: TestContext, starting = RedisAddress.start()): Promise<RedisAddress> {
  const address = await starting
  onTestFinished(() => address.stop())
  return address
}

function connect(url: string, options: RedisOptions, { onTestFinished }: TestContext, Client = Redis): Redis {
  const client = new Client(url, options as object).on('error', quiet)
  onTestFinished(() => client.disconnect())
  return client
}

/** Returns a function that takes a new lock. */
function lockerOn(store: LeaseStore, { onTestFinished }: TestContext, callTimeoutMs = 1_000): () => Promise<unknown> {
  const leases = createLeases({ store, callTimeoutMs, onEvent: quiet })
  onTestFinished(() => leases.close().catch(quiet))
  return () => leases.tryAcquire(fresh()).then((lease) => lease?.release())
}

async function expectRecovery(addresses: readonly RedisAddress[], work: () => Promise<unknown>): Promise<void> {
  const works = (when: string) =>
    waitUntil(
      `work succeeds ${when}`,
      () =>
        work().then(
          (result) => result !== false,
          () => false,
        ),
      RESUME_MS,
    )
  await works('at first')
  await Promise.all(addresses.map((address) => address.failOver()))
  await works('after the failover')
  for (const address of addresses) address.silence()
  await works('after the silence')
}

const messageOfFailure = (work: () => Promise<unknown>) => work().then(() => 'no error', messageOf)

describe.concurrent('an application', { timeout: 4 * RESUME_MS }, () => {
  it.for([
    ['ioredis 6', Redis],
    ['ioredis 5', Redis5 as unknown as typeof Redis],
  ] as const)('with the options of the Redis page, locks on %s recover from both events', async ([, Client], test) => {
    const address = await startAddress(test)
    const client = connect(address.url, optionsOf('stores/redis.md'), test, Client)
    await expectRecovery([address], lockerOn(redisStore(client), test))
  })

  it('with the options of the Redis page, locks recover from both events in a Cluster of one shard', async (test) => {
    const address = await startAddress(test, RedisAddress.clustered())
    const client = connect(address.url, optionsOf('stores/redis.md'), test)
    await expectRecovery([address], lockerOn(redisStore(client), test))
  })

  it('after the failover of a Cluster of one shard, the error of a default client names the remedy', async (test) => {
    const address = await startAddress(test, RedisAddress.clustered())
    const store = redisStore(connect(address.url, {}, test))
    await store.inspect('connected')
    await address.failOver()
    test.expect(await messageOfFailure(lockerOn(store, test, 10_000))).toMatch(/reconnectOnError.*MOVED/)
  })

  it('with the options of the quorum page, locks recover from both events on all nodes', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const nodes = addresses.map(({ url }) => redisStore(connect(url, optionsOf('stores/quorum.md'), test)))
    await expectRecovery(addresses, lockerOn(quorumStore(nodes), test))
  })

  it('with the options of the cache guide, values are cached again after both events', async (test) => {
    const address = await startAddress(test)
    const store = redisCacheStore(connect(address.url, optionsOf('guides/cache.md'), test))
    const cache = createCache({ store, onEvent: quiet })
    test.onTestFinished(() => cache.close())
    let loads = 0
    const rows = cache.namespace('rows', { load: (_: string) => ++loads })
    await expectRecovery([address], async () => {
      const key = fresh()
      const first = await rows.get(key)
      return first === (await rows.get(key))
    })
  })

  it.for([
    ['node-redis 6', createClient],
    ['node-redis 5', createClient5 as unknown as typeof createClient],
  ] as const)('with the check of the Redis page, locks on %s recover from both events', async ([, create], test) => {
    const address = await startAddress(test)
    const sleep = (ms: number, value: unknown) => new Promise((resolve) => setTimeout(resolve, ms, value))
    const check = fromPage<(client: unknown) => Promise<void>>('stores/redis.md', /(async function .*?\n\})/s, {
      sleep,
    })
    const client = await create({ url: address.url }).on('error', quiet).connect()
    test.onTestFinished(() => client.destroy())
    const lock = lockerOn(redisStore(client), test)
    await expectRecovery([address], () => check(client).then(lock))
  })

  it.for([
    ['ioredis 6', /reconnectOnError/, /socketTimeout: 5000/],
    ['node-redis 6', /connect it again/, /connect it again/],
  ] as const)('a default client of %s is left alone, and errors name the remedy', async (row, test) => {
    const [name, afterFailover, afterSilence] = row
    const address = await startAddress(test)
    const { client, close } = await clientKind(name).standalone(address.proxy.port)
    test.onTestFinished(close)
    await redisStore(client).inspect('connected')
    await address.failOver()
    test.expect(await messageOfFailure(lockerOn(redisStore(client), test, 10_000))).toMatch(afterFailover)
    address.silence()
    test.expect(await messageOfFailure(lockerOn(redisStore(client), test))).toMatch(afterSilence)
    test.expect(address.proxy.counts.accepted).toBe(1)
  })

  it('the error after the commandTimeout of ioredis names socketTimeout', async (test) => {
    const address = await startAddress(test)
    address.proxy.hang()
    const store = redisStore(connect(address.url, { commandTimeout: 100 }, test))
    test.expect(await messageOfFailure(() => store.inspect('key'))).toMatch(/socketTimeout/)
  })

  it('the error of a quorum whose connections are silent names socketTimeout', async (test) => {
    const addresses = await Promise.all([1, 2, 3].map(() => startAddress(test)))
    const store = quorumStore(
      addresses.map(({ url }) => redisStore(connect(url, {}, test))),
      { nodeTimeoutMs: 200 },
    )
    await waitUntil('the connections', () => addresses.every(({ proxy }) => proxy.counts.accepted === 1))
    for (const { proxy } of addresses) proxy.hang()
    for (const message of await Promise.all([1, 2].map(() => messageOfFailure(() => store.inspect('key')))))
      test.expect(message).toMatch(/socketTimeout/)
  })

  it.for(['ioredis 6', 'node-redis 6'])(
    'with a default client of %s, the connection that waits for replicas is replaced after both events',
    async (name, test) => {
      const address = await startAddress(test)
      const { client, close } = await clientKind(name).standalone(address.proxy.port)
      const store = redisStore(client as RedisClient, { replicas: 1 })
      test.onTestFinished(() => store.close().then(close))
      // Acquires use only that connection.
      const leases = createLeases({ store, callTimeoutMs: 2_000, ttlMs: 3_600_000, onEvent: quiet })
      await expectRecovery([address], () => leases.tryAcquire(fresh()))
    },
  )

  it('a wait for replicas may take longer than the socketTimeout of the client', async (test) => {
    const address = await startAddress(test)
    const client = connect(address.url, { socketTimeout: 1_000 }, test)
    const store = redisStore(client, { replicas: 2, replicasTimeoutMs: 2_000 })
    test.onTestFinished(() => store.close())
    const acquire = () => store.acquire({ key: 'key', claim: 'a', holder: 'a', ttlMs: 60_000 })
    test.expect(await messageOfFailure(acquire)).toMatch(/2 replicas had to confirm it within 2000 ms \(\d did\)/)
  })
})
