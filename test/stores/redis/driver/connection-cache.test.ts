// A failover loses an invalidation, and a lock causes the replacement of the client. The cache has seen no error then.
import { describe, it, type TestContext } from 'vitest'
import { createCache } from '../../../../src/cache/index.js'
import { redisCacheStore, redisStore } from '../../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { loadModules } from '../../../cache/simulation/library.js'
import { freePort } from '../../../servers/ports.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import {
  createLockProbe,
  noop,
  openConnection,
  RECOVERY_TIMEOUT_MS,
  startProxy,
  startServer,
  stopAfterTest,
  waitForSuccess,
} from './recovery.js'

/** Returns the first value that is read through the new client. */
async function readAfterFailover(name: string, cacheStoreOn: typeof redisCacheStore, test: TestContext) {
  const primary = await startServer(test)
  const replica = await stopAfterTest(RedisServer.startReplicaOf(primary), test)
  const target = { port: primary.port }
  const { port } = await startProxy(target, test)
  const storeRedis = openConnection(() => getClientKind(name).create.standalone(port), test)
  // This clock stands still, so the cache keeps trusting the status that it has read.
  const cache = createCache({ store: cacheStoreOn(storeRedis), clock: new VirtualClock(), onEvent: noop })
  let row = 'stale'
  const users = cache.namespace('users', { ttlMs: 600_000, load: (_: number) => row })
  await users.get(1)
  await waitUntil('the entry on the replica', async () => (await redisCli(replica.port, 'keys', '*users*1*')) !== '')

  await redisCli(replica.port, 'replicaof', 'no', 'one')
  row = 'fresh'
  await users.invalidate(1) // reaches only the old primary
  target.port = replica.port
  await redisCli(primary.port, 'replicaof', '127.0.0.1', String(await freePort()))
  await waitForSuccess(createLockProbe(redisStore(storeRedis), test, RECOVERY_TIMEOUT_MS), 'after the failover')
  return await users.get(1)
}

describe.concurrent('the cache on redisConnection', { timeout: 2 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(['ioredis 6', 'node-redis 6'])('%s: a new client returns no invalidated value', async (name, test) => {
    test.expect(await readAfterFailover(name, redisCacheStore, test)).toBe('fresh')
  })

  it('a mutant that does not count the replacement as a disconnect returns the invalidated value', async (test) => {
    const patch = ['../stores/redis/cache/connection-state.ts', 'current.breaks + 1', 'current.breaks'] as const
    const mutant = loadModules<{ redisCacheStore: typeof redisCacheStore }>(['../stores/redis/cache/store.ts'], patch)
    test.expect(await readAfterFailover('ioredis 6', mutant.redisCacheStore, test)).toBe('stale')
  })
})
