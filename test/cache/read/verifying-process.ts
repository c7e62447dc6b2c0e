// The program that verifier-processes.test.ts runs, as a reader or as a writer. A hash in Redis stands in for the
// database table. Argument: the port of Redis.
import { setLogger } from 'holdfast'
import { type CacheEvent, createCache } from 'holdfast/cache'
import { redisCacheStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import { createSkippingClock } from '../../servers/skipping-clock.js'
import { realSleep } from '../../servers/waiting.js'
import { serve } from '../remote.js'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

const IDS = Array.from({ length: 500 }, (_, id) => id)
/** How long the verifier waits before it checks a mismatch for the second time. */
const RECHECK_MS = 10_000

const redis = new Redis(Number(process.argv[2]), '127.0.0.1')
const events: CacheEvent[] = []
const onEvent = (event: CacheEvent) => events.push(event)

// The verifier's timer for the second check is recognized by its delay, so that `skipRecheckDelay` can shorten it.
const skippingClock = createSkippingClock()
let recheckMs = RECHECK_MS
const clock: typeof skippingClock = {
  ...skippingClock,
  setTimer: (delayMs, fn) => skippingClock.setTimer(delayMs === RECHECK_MS ? recheckMs : delayMs, fn),
}

const cache = createCache({ clock, store: redisCacheStore(redis), storeTimeoutMs: 60_000, verifyRate: 1, onEvent })
let loadedKeys = 0
const counters = cache.namespace('counters', {
  ttlMs: () => 600_000,
  loadTimeoutMs: 60_000,
  async loadMany(ids: readonly number[]) {
    loadedKeys += ids.length
    const values = await redis.hmget('counters', ...ids.map(String))
    return ids.map((id, i) => [id, Number(values[i])] as const)
  },
})

const increment = (id: number) => redis.hincrby('counters', String(id), 1)
let isWriting = true

const functions = {
  connect: () => redis.ping(),
  /** Each invalidation comes 20 ms after its commit, so that checks see mismatches. Returns the number of writes. */
  async writeCorrectly(): Promise<number> {
    let writes = 0
    for (; isWriting; writes++)
      await counters.update(writes % 100, () => increment(writes % 100).then(() => realSleep(20)))
    return writes
  },
  stopWriting() {
    isWriting = false
  },
  /** The delay only waits for invalidations that are in flight, so it can be skipped once all writers have stopped. */
  skipRecheckDelay() {
    recheckMs = 0
    clock.skip(RECHECK_MS)
  },
  writeWithoutInvalidation: increment,
  /** Each loaded key that was not a miss is a verified hit. */
  async readUntilVerified(count: number): Promise<void> {
    while (loadedKeys - counters.stats.misses < count) await Promise.all([counters.getMany(IDS), realSleep(10)])
  },
  read: async (id: number) => ({ value: await counters.get(id), events }),
}

export type Program = typeof functions
serve(functions)
