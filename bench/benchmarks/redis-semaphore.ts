// Measures a contended semaphore in Redis. With 100 permits held for 50 ms each, at most 2,000 acquisitions a second
// are possible.
import { HOLDFAST, PEER, type Samples } from '../harness/benchmark.js'
import { BETTER_BY_COLUMN, competeInRedis, type Load, PROCESSES } from '../measure/competition.js'

const LOAD: Load = { limit: 100, callers: 400 / PROCESSES, workMs: 50, pauseMs: 0 }

export default {
  title: '400 callers in four processes share 100 permits in Redis, each for 50 ms',
  seconds: 2,
  better: BETTER_BY_COLUMN,
  subjects: [
    { name: HOLDFAST, run: competeInRedis('redisStore', LOAD) },
    { name: 'redis-semaphore', ...PEER, run: competeInRedis('redisSemaphore', LOAD) },
  ],
} satisfies Samples
