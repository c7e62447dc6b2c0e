// Measures what a library costs when nothing fails: the commands that Redis runs, and the keys that stay behind.
import type { Redis } from 'ioredis5'
import type { Footprint, Size } from './results.js'
import { type Subject, Testbed } from './world.js'

const LOCKS = 1_000
const TTL_MS = 30_000

/** Acquires and releases many locks on the library's defaults, each with its own key. */
export async function measureRedisUse(library: Subject, locks = LOCKS): Promise<Omit<Footprint, keyof Size>> {
  const testbed = await Testbed.start(1)
  try {
    const admin = testbed.createAdminClient()
    const client = await testbed.connect(library)
    const keysBefore = new Set(await admin.keys('*'))

    await admin.config('RESETSTAT')
    for (let n = 0; n < locks; n++) await (await client.acquire(`order:${n}`, TTL_MS)).release()
    const commandsPerLock = (await countCommands(admin)) / locks

    const keys = (await admin.keys('*')).filter((key) => !keysBefore.has(key))
    const sizes = await Promise.all(keys.map((key) => admin.memory('USAGE', key)))
    const ttlsMs = (await Promise.all(keys.map((key) => admin.pttl(key)))).sort((a, b) => a - b)
    const medianTtlMs = ttlsMs[Math.floor(ttlsMs.length / 2)] ?? -1
    return {
      locks,
      commandsPerLock,
      keysLeft: keys.length,
      bytesLeft: sum(sizes.map(Number)),
      ...(medianTtlMs >= 0 && { keysExpireInMs: medianTtlMs }),
    }
  } finally {
    await testbed.close()
  }
}

const sum = (numbers: readonly number[]) => numbers.reduce((total, number) => total + number, 0)

/** Counts the commands since CONFIG RESETSTAT, without that command itself. */
async function countCommands(admin: Redis): Promise<number> {
  const counts = (await admin.info('commandstats')).matchAll(/^cmdstat_(?!config).*?:calls=(\d+)/gm)
  return sum([...counts].map(([, calls]) => Number(calls)))
}
