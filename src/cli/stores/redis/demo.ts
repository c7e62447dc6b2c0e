// The data of `holdfast demo` in Redis: two keys, called registers. A fence protects one key, and the other key accepts
// every write.
import { redisFence } from '../../../stores/redis/index.js'
import { type DemoRegisters, tryRegisterWrite } from '../../demo/registers.js'
import type { CliRedisConnection } from './client.js'

/** The registers expire if the demo is killed before it can delete them. */
const REGISTER_TTL_MS = 3_600_000

export async function redisRegisters(connection: CliRedisConnection, name: string): Promise<DemoRegisters> {
  const prefix = `${name}-fence:`
  const servers = await connection.servers()
  const isCluster = servers.length > 1
  // `install` writes a key, called the birth mark, that records when the dataset began. After a loss of data, the fence
  // uses that time to refuse old tokens. A Cluster needs a birth mark in each of its 16,384 slots. That is too much for
  // a demo, so the option is turned off on a Cluster.
  // The store checks the eviction policy, according to the URL.
  const fence = redisFence(connection.client, { prefix, birthMark: !isCluster, allowEviction: true })
  if (!isCluster) await fence.install()

  const toKey = (register: string) => `{${name}}:${register}`
  return {
    write: (register, text, grant) =>
      tryRegisterWrite(() =>
        register === 'fenced'
          ? fence.set(grant, toKey(register), text, { ttlMs: REGISTER_TTL_MS })
          : connection.send(toKey(register), 'set', toKey(register), text, 'PX', String(REGISTER_TTL_MS)),
      ),
    read: async (register) => String((await connection.send(toKey(register), 'get', toKey(register))) ?? ''),
    async close() {
      const keys = [toKey('plain'), toKey('fenced')]
      for (const { send } of servers) {
        let cursor = '0'
        do {
          const [next, fenceKeys] = (await send('scan', cursor, 'MATCH', `${prefix}*`, 'COUNT', '1000')) as [
            unknown,
            string[],
          ]
          keys.push(...fenceKeys)
          cursor = String(next)
        } while (cursor !== '0')
      }
      for (const key of keys) await connection.send(key, 'del', key)
    },
  }
}
