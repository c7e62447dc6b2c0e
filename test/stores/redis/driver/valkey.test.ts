// Valkey in cluster mode, with a client that is not made for Clusters. After one command across slots in a script,
// Valkey 9 fails the scripts of every program.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { createWorkspace } from '../../../cli/harness.js'
import { runCliInProcess } from '../../../cli/in-process.js'
import { RedisServer, redisCli, useValkey } from '../../../servers/redis.js'
import { acquireOrThrow, uniqueName } from '../harness.js'

let server: RedisServer
beforeAll(async () => {
  useValkey()
  server = await RedisServer.startSingleNodeCluster()
})
afterAll(() => server?.stop())

const otherScript = () => redisCli(server.port, 'eval', "return redis.call('INCR', KEYS[1])", '1', uniqueName())

function connect(changeInfo: (text: string) => string): RedisClient {
  const redis = new Redis(server.port, '127.0.0.1')
  onTestFinished(() => redis.disconnect())
  return {
    status: 'ready',
    options: {},
    duplicate: () => redis.duplicate(),
    call: (name, ...args) =>
      redis.call(name, ...args).then((reply) => (name === 'info' ? changeInfo(`${reply}`) : reply)),
  }
}

it('the store recognizes the mode of Valkey, and keeps the token floor in the slot of the key', async () => {
  await acquireOrThrow(redisStore(connect(String), { prefix: 'named:' }), 'report', 'a')
  expect(await redisCli(server.port, 'keys', 'named:?floor*')).toMatch(/^named:.floor\{\w+\}$/)
  expect(await otherScript()).toBe('1')
})

it.each(['hidden:', '{hidden}:', 'hidden{}:', 'hidden{:', 'hidden{}{tag}:'])(
  'if Valkey hides its mode, a lock with the prefix %s works, and so do the scripts of other programs',
  async (prefix) => {
    const client = connect((text) => text.replace('_mode:cluster', '_mode:standalone'))
    await acquireOrThrow(redisStore(client, { prefix }), 'report', 'a')
    expect(await otherScript()).toBe('1')
  },
)

it('doctor with a redis: URL finds all rights on Valkey, and leaves the scripts of other programs working', async () => {
  const { stdout } = await runCliInProcess(createWorkspace(), 'doctor', '--store', `redis://127.0.0.1:${server.port}`)
  expect(stdout).toContain('has sufficient permissions')
  expect(await otherScript()).toBe('1')
})
