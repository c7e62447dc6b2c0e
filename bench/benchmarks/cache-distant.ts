// Hits of a cache in a Redis that is as far away as another zone of a data centre.
import { MANY, ONE, type Rates } from '../harness/benchmark.js'
import { getOne, hits, plainRedis } from '../measure/cache.js'
import { distantRedis, roundTripNote } from '../measure/distant-redis.js'

export default {
  title: 'Cache hits in Redis, 1 ms away',
  seconds: 0.24,
  comparisons: [
    hits({ level: 'redis', baseline: plainRedis, connect: distantRedis, columns: [ONE, MANY], callOf: getOne }),
  ],
  note: roundTripNote,
} satisfies Rates
