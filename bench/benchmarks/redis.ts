// The cost of a free key in a Redis on the same machine.
import type { Rates } from '../harness/benchmark.js'
import { localRedis } from '../measure/redis.js'
import { redisLocks } from '../measure/redis-locks.js'

export default {
  title: 'Acquire and release in Redis',
  seconds: 0.8,
  comparisons: [redisLocks(localRedis)],
} satisfies Rates
