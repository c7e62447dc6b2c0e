// The release of the usual Redis lock: a script that deletes the key if it still has the caller's claim.
import type { Redis } from 'ioredis5'

export type Unlocking = Redis & { unlock(key: string, claim: string): Promise<number> }

export function withUnlock(client: Redis): Unlocking {
  const lua = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
  client.defineCommand('unlock', { numberOfKeys: 1, lua })
  return client as Unlocking
}
