// A cache and a lock store share one `redisConnection`. A failover loses an invalidation, and it is a lock that makes
// the connection replace its client. The cache has seen no error, so it must count the replacement as a disconnect.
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
  openConnection,
  RECOVERY_TIMEOUT_MS,
  startProxy,
  startServer,
  stopAfterTest,
  waitForSuccess,
} from './recovery.js'

/** Runs that scenario, and returns the first value that the cache reads through the new client. */
async function readAfterFailover(clientName: string, createCacheStore: typeof redisCacheStore, test: TestContext) {
  const primary = await startServer(test)
  const replica = await stopAfterTest(RedisServer.startReplicaOf(primary), test)
  const proxyTarget = { port: primary.port }
  const { port } = await startProxy(proxyTarget, test)
  const connection = openConnection(() => getClientKind(clientName).create.standalone(port), test)

  // This clock stands still, so the cache keeps trusting the status that it has read.
  const cache = createCache({ store: createCacheStore(connection), clock: new VirtualClock() })
  let row = 'stale'
  const users = cache.namespace('users', { ttlMs: 600_000, load: (_: number) => row })
  await users.get(1)
  await waitUntil('the entry on the replica', async () => (await redisCli(replica.port, 'keys', '*users*1*')) !== '')

  // The replica is promoted first, so the invalidation reaches only the old primary.
  await redisCli(replica.port, 'replicaof', 'no', 'one')
  row = 'fresh'
  await users.invalidate(1)

  // New connections go to the new primary. The old one becomes read-only, so a lock fails and the client is replaced.
  proxyTarget.port = replica.port
  await redisCli(primary.port, 'replicaof', '127.0.0.1', String(await freePort()))
  await waitForSuccess(createLockProbe(redisStore(connection), test, RECOVERY_TIMEOUT_MS), 'after the failover')

  return await users.get(1)
}

describe.concurrent('the cache on redisConnection', { timeout: 2 * RECOVERY_TIMEOUT_MS }, () => {
  it.for(['ioredis 6', 'node-redis 6'])(
    '%s: after a failover has lost an invalidation, the first read through the new client is fresh',
    async (clientName, test) => {
      test.expect(await readAfterFailover(clientName, redisCacheStore, test)).toBe('fresh')
    },
  )

  // Shows that the test above depends on this part of the source.
  it('a mutant that does not count the replacement as a disconnect returns the invalidated value', async (test) => {
    const patch = ['../stores/redis/driver/connection-state.ts', 'current.breaks + 1', 'current.breaks'] as const
    const mutant = loadModules<{ redisCacheStore: typeof redisCacheStore }>(['../stores/redis/cache/store.ts'], patch)

    test.expect(await readAfterFailover('ioredis 6', mutant.redisCacheStore, test)).toBe('stale')
  })
})
