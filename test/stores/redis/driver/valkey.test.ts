// Valkey in cluster mode, used through a standalone client. Once a script has sent a cross-slot command, Valkey 9 fails
// the scripts of every program. So each test ends by checking that an unrelated script still works.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { type RedisClient, redisStore } from '../../../../src/stores/redis/index.js'
import { createWorkspace } from '../../../cli/harness.js'
import { runCliInProcess } from '../../../cli/in-process.js'
import { RedisServer, redisCli, useValkey } from '../../../servers/redis.js'
import { acquireOrThrow, uniqueName } from '../harness.js'
import { acquireAfterOutage, restart } from '../restarts.js'

let server: RedisServer
beforeAll(async () => {
  useValkey()
  server = await RedisServer.startSingleNodeCluster()
})
afterAll(() => server?.stop())

/** Increments a new key in a script, and so returns '1' if scripts work. */
const runUnrelatedScript = () => redisCli(server.port, 'eval', "return redis.call('INCR', KEYS[1])", '1', uniqueName())

/** `rewriteInfo` can change the server's reply to INFO, from which the store learns of cluster mode. */
function connect(rewriteInfo = (info: string) => info): RedisClient {
  const redis = new Redis(server.port, '127.0.0.1')
  onTestFinished(() => redis.disconnect())
  return {
    status: 'ready',
    options: {},
    duplicate: () => redis.duplicate(),
    call: (name, ...args) =>
      redis.call(name, ...args).then((reply) => (name === 'info' ? rewriteInfo(`${reply}`) : reply)),
  }
}

it('the store detects the cluster mode of Valkey, and keeps the token floor in the slot of the key', async () => {
  await acquireOrThrow(redisStore(connect(), { prefix: 'named:' }), 'report', 'a')

  // The floor's key has a NUL after the prefix, and in cluster mode it ends in a hash tag.
  expect(await redisCli(server.port, 'keys', 'named:?floor*')).toMatch(/^named:.floor\{\w+\}$/)
  expect(await runUnrelatedScript()).toBe('1')
})

it.each(['hidden:', '{hidden}:', 'hidden{}:', 'hidden{:', 'hidden{}{tag}:'])(
  'if Valkey hides its cluster mode, a lock with the prefix %s works, and so do the scripts of other programs',
  async (prefix) => {
    const client = connect((info) => info.replace('_mode:cluster', '_mode:standalone'))

    await acquireOrThrow(redisStore(client, { prefix }), 'report', 'a')

    expect(await runUnrelatedScript()).toBe('1')
  },
)

it('on Valkey, doctor with a redis: URL reports sufficient permissions, and other scripts still work', async () => {
  const { stdout } = await runCliInProcess(createWorkspace(), 'doctor', '--store', `redis://127.0.0.1:${server.port}`)

  expect(stdout).toContain('has sufficient permissions')
  expect(await runUnrelatedScript()).toBe('1')
})

it('after Valkey has restarted empty, a grant is withheld', async () => {
  const standalone = await RedisServer.start()
  onTestFinished(() => standalone.stop())
  const redis = new Redis(standalone.port, '127.0.0.1').on('error', () => {})
  onTestFinished(() => redis.disconnect())
  const store = redisStore(redis)
  await acquireOrThrow(store, 'report', 'a')

  await restart(standalone)

  expect(await acquireAfterOutage(store)).toBe('withheld')
})
