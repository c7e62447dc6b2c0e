// Opens Holdfast with the setup functions, as the guides do.
import { type Holdfast, postgresHoldfast, redisHoldfast } from 'holdfast/setup'
import pg from 'pg'
import type { Defer } from '../harness/benchmark.js'
import { TTL_MS } from './locks.js'
import { postgresServer } from './postgres.js'
import { type Connect, clientFactory } from './redis.js'

const leases = { ttlMs: TTL_MS }

export async function setUpRedis(connect: Connect, defer: Defer): Promise<Holdfast> {
  const holdfast = redisHoldfast(await clientFactory(connect, defer), { leases })
  defer(() => holdfast.close())
  return holdfast
}

export async function setUpPostgres(defer: Defer): Promise<Holdfast> {
  const holdfast = postgresHoldfast(pg, (await postgresServer()).url, { schema: 'public', leases })
  defer(() => holdfast.close())
  return holdfast
}
