// Measures one contended lock in Redis. Each caller pauses after releasing it, so that another caller has to take over.
import { HOLDFAST, PEER, ROUNDS_MANY, type Samples } from '../harness/benchmark.js'
import { BETTER_BY_COLUMN, competeInRedis, type Load, PROCESSES } from '../measure/competition.js'

const LOAD: Load = { limit: 1, callers: 16 / PROCESSES, workMs: 1, pauseMs: 5 }

export default {
  title: 'Sixteen callers in four processes hold one key in Redis, each for 1 ms',
  seconds: 0.8,
  rounds: ROUNDS_MANY,
  better: BETTER_BY_COLUMN,
  subjects: [
    { name: HOLDFAST, run: competeInRedis('redisStore', LOAD) },
    { name: 'BLPOP', against: HOLDFAST, run: competeInRedis('blpop', LOAD) },
    { name: 'SET NX every 5 ms', against: HOLDFAST, run: competeInRedis('setNx', LOAD) },
    { name: 'redis-semaphore', ...PEER, run: competeInRedis('redisSemaphore', LOAD) },
  ],
} satisfies Samples
