// Opens Holdfast with the setup functions, as the guides do.
import { type Holdfast, postgresHoldfast, type RedisHoldfastOptions, redisHoldfast } from 'holdfast/setup'
import pg from 'pg'
import type { Defer } from '../harness/benchmark.js'
import { TTL_MS } from './locks.js'
import { postgresServer } from './postgres.js'
import { type Connect, clientFactory } from './redis.js'

const leases = { ttlMs: TTL_MS }

export async function setUpRedis(connect: Connect, defer: Defer, options?: RedisHoldfastOptions): Promise<Holdfast> {
  const holdfast = redisHoldfast(await clientFactory(connect, defer), { leases, ...options })
  defer(() => holdfast.close())
  return holdfast
}

/** `port` is that of a proxy in front of the shared server. */
export async function setUpPostgres(defer: Defer, port?: number): Promise<Holdfast> {
  const url = new URL((await postgresServer()).url)
  if (port !== undefined) url.port = String(port)
  const holdfast = postgresHoldfast(pg, url.href, { schema: 'public', leases })
  defer(() => holdfast.close())
  return holdfast
}
