// `fence.prune` on Redis. fence.test.ts runs it in a Cluster, with every client.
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

const bench = RedisFixture.forSuite()

definePruneTests(async () => {
  const [redis, prefix] = [(await bench.connect()) as Redis, `[${uniqueName('fence')}]:`]
  const [fence, start] = [redisFence(redis, { prefix }), `${prefix}of:`]
  await redis.set(`${prefix}birth`, '1.0')
  return {
    write: (grant) => fence.run(grant, { script: 'return 1' }),
    seed: (resources, token) => redis.mset(resources.flatMap((resource) => [start + resource, `${token}:a`])),
    prune(options, before) {
      const client = interceptMethod(redis, 'call', (command) => command === 'evalsha' && before?.())
      return redisFence(client, { prefix }).prune(options)
    },
    stored: async () =>
      (await redis.keys('*')).filter((key) => key.startsWith(start)).map((key) => key.slice(start.length)),
  }
})

it('prune works on a full Redis, and keeps the birth mark, the keys of another fence, and foreign values', async () => {
  const redis = (await bench.connect()) as Redis
  const [fence, other] = [redisFence(redis, { prefix: 'f:' }), redisFence(redis, { prefix: 'f:2:', birthMark: false })]
  await redis.mset('f:birth', `${OLD_TOKEN}.0`, 'f:of:text', String(OLD_TOKEN))
  await redis.lpush('f:of:list', 'a')
  for (const one of [fence, other]) await one.set(grantWithToken('order', OLD_TOKEN), 'state', 'paid')
  await redis.config('SET', 'maxmemory', 1)
  onTestFinished(async () => void (await redis.config('SET', 'maxmemory', 0)))
  expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(1)
  expect(await redis.exists('f:birth', 'f:of:text', 'f:of:list', 'f:2:of:order')).toBe(4)
})

it('prune works on a Cluster behind one address that does not say that it is a Cluster', async () => {
  const server = await RedisServer.startSingleNodeCluster()
  const redis = (await bench.connect(undefined, server.port)) as Redis
  onTestFinished(() => server.stop())
  onTestFinished(() => redis.disconnect())
  for (const key of ['a', 'b'])
    await redisFence(redis, { birthMark: false }).set(grantWithToken(key, OLD_TOKEN), key, 'paid')
  await redisCli(server.port, 'acl', 'setuser', 'default', '-info')
  expect(await redisFence(redis).prune(OLDER_THAN_A_WEEK)).toBe(2)
})
