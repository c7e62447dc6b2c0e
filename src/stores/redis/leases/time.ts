// Reads the clock of the Redis server that stores a given key. `TIME` itself takes no key. So it is called from a
// script that declares the key, which a Cluster routes to the right server.

import { buildScript } from '../driver/script.js'
import type { Server } from '../driver/server.js'

const TIME_SCRIPT = buildScript("return redis.call('TIME')")

export async function readServerTimeMs(
  server: Server,
  redisKey: string,
  label = 'a reading of the clock',
): Promise<number> {
  const [seconds, microseconds] = (await server.run(label, TIME_SCRIPT, [redisKey], [])) as unknown[]
  return Number(String(seconds)) * 1_000 + Number(String(microseconds)) / 1_000
}
