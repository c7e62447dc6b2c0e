// Counts the loads that one uncached key causes when 1,000 callers in each of four processes read it concurrently.
import { randomUUID } from 'node:crypto'
import { holdfast } from '../cache-races/holdfast.js'
import type { CacheLibrary } from '../cache-races/library.js'
import { startWorker } from '../cache-races/races.js'
import { HOLDFAST, PEER, type Sample, type Samples } from '../harness/benchmark.js'
import { sum } from '../harness/statistics.js'
import { redisPort } from '../measure/redis.js'
import { cachePeers } from '../peers/caches.js'

const PROCESSES = 4
const CALLERS = 1_000
const QUERY_MS = 100

/** All samples share these processes, which exit with this one. */
const workers: ReturnType<typeof startWorker>[] = []

const stampede = (callers: number, queryMs: number, key = randomUUID()) =>
  Promise.all(workers.map((worker) => worker.call('stampede', key, callers, queryMs)))

const createSampler =
  ({ name }: CacheLibrary) =>
  async (): Promise<Sample> => {
    while (workers.length < PROCESSES) workers.push(startWorker(await redisPort()))
    await Promise.all(workers.map((worker) => worker.call('open', name, false)))
    await stampede(1, 0) // Opens the connections before the timing starts.

    const startedAtMs = performance.now()
    const loads = await stampede(CALLERS, QUERY_MS)
    return { loads: sum(loads), 'last response, ms': performance.now() - startedAtMs }
  }

export default {
  title: `One cold key, ${PROCESSES} processes with ${CALLERS} callers each, a query of ${QUERY_MS} ms`,
  seconds: 1, // Ignored, because a sample is always one stampede.
  rounds: 7,
  better: { loads: 'lower', 'last response, ms': 'lower' },
  subjects: [
    { name: HOLDFAST, run: createSampler(holdfast) },
    ...cachePeers.map((peer) => ({ name: peer.name, ...PEER, run: createSampler(peer) })),
  ],
} satisfies Samples
