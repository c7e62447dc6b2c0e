// The cost of a free key in a Redis that is as far away as another zone of a data centre.
import { MANY, ONE, type Rates } from '../harness/benchmark.js'
import { distantRedis, roundTripNote } from '../measure/distant-redis.js'
import { redisLocks } from '../measure/redis-locks.js'

export default {
  title: 'Acquire and release in Redis, 1 ms away',
  seconds: 0.24,
  comparisons: [redisLocks(distantRedis, [ONE, MANY, { title: '512 in flight', inFlight: 512 }])],
  note: roundTripNote,
} satisfies Rates
