// A contended semaphore in Redis. The permits allow 2,000 acquisitions a second at most.
import { HOLDFAST, PEER, type Samples } from '../harness/benchmark.js'
import { BETTER, inRedis, type Load, PROCESSES } from '../measure/competition.js'

const LOAD: Load = { limit: 100, callers: 400 / PROCESSES, workMs: 50, pauseMs: 0 }

export default {
  title: '400 callers in four processes share 100 permits in Redis, each for 50 ms',
  seconds: 2,
  better: BETTER,
  subjects: [
    { name: HOLDFAST, run: inRedis('redisStore', LOAD) },
    { name: 'redis-semaphore', ...PEER, run: inRedis('redisSemaphore', LOAD) },
  ],
} satisfies Samples
