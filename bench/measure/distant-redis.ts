// Simulates a distant Redis by putting the local one behind a proxy that adds 1 ms to each round trip. The proxy runs
// in a separate process.
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import { withCleanups } from '../harness/cleanups.js'
import { formatRatio } from '../harness/numbers.js'
import { spread } from '../harness/statistics.js'
import type { DelayingProxy } from '../workers/delaying-proxy.js'
import { type Connect, localRedis, redisAt, redisPort } from './redis.js'

const ADDED_MS = 1
const PINGS = 300

let proxyPort: Promise<number> | undefined

async function startProxy(): Promise<number> {
  const proxy = new RemoteProcess<DelayingProxy>(
    await bundleProgram(new URL('../workers/delaying-proxy.ts', import.meta.url)),
    [],
  )
  return proxy.call('listen', await redisPort(), ADDED_MS)
}

export const distantRedis: Connect = async (defer, options) => {
  proxyPort ??= startProxy()
  return redisAt(await proxyPort, defer, options)
}

export async function roundTripNote(): Promise<string> {
  return `A \`PING\` takes ${formatRatio(await medianPingMs(distantRedis))} ms, and ${formatRatio(await medianPingMs(localRedis))} ms without the proxy.`
}

const medianPingMs = (connect: Connect) =>
  withCleanups(async (defer) => {
    const client = await connect(defer)
    const timesMs: number[] = []
    while (timesMs.length < PINGS) {
      const startedAtMs = performance.now()
      await client.ping()
      timesMs.push(performance.now() - startedAtMs)
    }
    return spread(timesMs).median
  })
