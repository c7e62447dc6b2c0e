// Adds the release step of the usual `SET NX` lock to a Redis client: a script that deletes the key only if it still
// holds the caller's claim.
import type { Redis } from 'ioredis5'

export type RedisWithUnlock = Redis & { unlock(key: string, claim: string): Promise<number> }

export const UNLOCK =
  "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"

export function withUnlock(client: Redis): RedisWithUnlock {
  client.defineCommand('unlock', { numberOfKeys: 1, lua: UNLOCK })
  return client as RedisWithUnlock
}
