// Hits of a cache in a Redis on the same machine.
import { MANY, ONE, type Rates } from '../harness/benchmark.js'
import { getOne, type Hits, hits, plainRedis } from '../measure/cache.js'
import { localRedis } from '../measure/redis.js'

const setup = { level: 'redis', baseline: plainRedis, connect: localRedis } as const

/** A library without a call for many keys makes 100 calls at once. */
const getAll: Hits['callOf'] = (cache, keys) => () =>
  cache.getMany?.(keys) ?? Promise.all(keys.map((key) => cache.get(key)))

export default {
  title: 'Cache hits in Redis, with values of 1 kB',
  seconds: 0.4,
  comparisons: [
    hits({ ...setup, columns: [ONE, MANY], callOf: getOne }),
    hits({ ...setup, columns: [{ title: '100 keys', inFlight: 1 }], callOf: getAll }),
  ],
} satisfies Rates
