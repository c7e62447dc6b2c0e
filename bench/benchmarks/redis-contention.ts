// One contended key in Redis. Each caller pauses after its release, so that another has to take over.
import { HOLDFAST, PEER, ROUNDS_MANY, type Samples } from '../harness/benchmark.js'
import { BETTER, inRedis, type Load, PROCESSES } from '../measure/competition.js'

const LOAD: Load = { limit: 1, callers: 16 / PROCESSES, workMs: 1, pauseMs: 5 }

export default {
  title: 'Sixteen callers in four processes hold one key in Redis, each for 1 ms',
  seconds: 0.8,
  rounds: ROUNDS_MANY,
  better: BETTER,
  subjects: [
    { name: HOLDFAST, run: inRedis('redisStore', LOAD) },
    { name: 'BLPOP', against: HOLDFAST, run: inRedis('blpop', LOAD) },
    { name: 'SET NX every 5 ms', against: HOLDFAST, run: inRedis('setNx', LOAD) },
    { name: 'redis-semaphore', ...PEER, run: inRedis('redisSemaphore', LOAD) },
  ],
} satisfies Samples
