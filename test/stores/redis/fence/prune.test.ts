// `fence.prune` on Redis: the tests that every engine shares, and two for Redis alone. fence.test.ts runs it in a
// Cluster, with every client.
import type { Redis } from 'ioredis'
import { expect, it, onTestFinished } from 'vitest'
import { redisFence } from '../../../../src/stores/redis/index.js'
import {
  definePruneTests,
  grantWithToken,
  interceptMethod,
  OLD_TOKEN,
  OLDER_THAN_A_WEEK,
} from '../../../fence/prune-cases.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { RedisFixture, uniqueName } from '../harness.js'

const fixture = RedisFixture.forSuite()

definePruneTests(async () => {
  const redis = (await fixture.connect()) as Redis
  const prefix = `[${uniqueName('fence')}]:` // brackets must be escaped in the pattern of SCAN
  const fence = redisFence(redis, { prefix })
  const tokenKeyPrefix = `${prefix}of:`
  await redis.set(`${prefix}birth`, '1.0') // an early birth mark, so that the fence admits old tokens

  return {
    write: (grant) => fence.run(grant, { script: 'return 1' }),
    seed: (resources, token) => redis.mset(resources.flatMap((resource) => [tokenKeyPrefix + resource, `${token}:a`])),
    prune(options, beforeDelete) {
      const client = interceptMethod(redis, 'call', (command) => command === 'evalsha' && beforeDelete?.())
      return redisFence(client, { prefix }).prune(options)
    },
    stored: async () =>
      (await redis.keys('*'))
        .filter((key) => key.startsWith(tokenKeyPrefix))
        .map((key) => key.slice(tokenKeyPrefix.length)),
  }
})

it("prune works at maxmemory, and keeps the birth mark, another fence's keys, and foreign values", async () => {
  const redis = (await fixture.connect()) as Redis
  const fence = redisFence(redis, { prefix: 'f:' })
  const otherFence = redisFence(redis, { prefix: 'f:2:', birthMark: false })
  // The birth mark and the foreign string both look like an old token.
  await redis.mset('f:birth', `${OLD_TOKEN}.0`, 'f:of:text', String(OLD_TOKEN))
  await redis.lpush('f:of:list', 'a')
  for (const writer of [fence, otherFence]) await writer.set(grantWithToken('order', OLD_TOKEN), 'state', 'paid')
  await redis.config('SET', 'maxmemory', 1)
  onTestFinished(async () => void (await redis.config('SET', 'maxmemory', 0)))

  expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(1)

  expect(await redis.exists('f:birth', 'f:of:text', 'f:of:list', 'f:2:of:order')).toBe(4)
})

it('prune works on a Cluster behind one address that looks like a standalone server', async () => {
  const server = await RedisServer.startSingleNodeCluster()
  const redis = (await fixture.connect(undefined, server.port)) as Redis
  onTestFinished(() => server.stop())
  onTestFinished(() => redis.disconnect())
  for (const key of ['a', 'b'])
    await redisFence(redis, { birthMark: false }).set(grantWithToken(key, OLD_TOKEN), key, 'paid')

  // Without INFO, a new fence cannot see that the server is in cluster mode.
  await redisCli(server.port, 'acl', 'setuser', 'default', '-info')

  expect(await redisFence(redis).prune(OLDER_THAN_A_WEEK)).toBe(2)
})
