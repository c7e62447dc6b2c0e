// Lets the callers of four processes compete for one key.
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'
import { fairness, percentile, sum } from '../harness/statistics.js'
import type { Competitor, Report, Task } from '../workers/competitor.js'
import { emptyRedis, redisCpuMs, redisPort } from './redis.js'

export const PROCESSES = 4
/** For each process to open its connections. */
const OPEN_MS = 100
const KEY = 'report'

export const BETTER: NonNullable<Samples['better']> = {
  'acquisitions/s': 'higher',
  'p99 wait, ms': 'lower',
  fairness: 'higher',
  'server CPU each, µs': 'lower',
}

/** All samples use the same processes, so that their code is compiled. They end with this process. */
const competitors: RemoteProcess<Competitor>[] = []

export type Load = Pick<Task, 'limit' | 'callers' | 'workMs' | 'pauseMs'>

export async function compete(task: Omit<Task, 'key' | 'startAtMs'>): Promise<Report[]> {
  if (competitors.length === 0) {
    const program = await bundleProgram(new URL('../workers/competitor.ts', import.meta.url))
    while (competitors.length < PROCESSES) competitors.push(new RemoteProcess(program, []))
    await Promise.all(competitors.map((one) => one.call('ping')))
  }
  const startAtMs = Date.now() + OPEN_MS
  return Promise.all(competitors.map((one) => one.call('compete', { ...task, key: KEY, startAtMs })))
}

export function summary(reports: readonly Report[], seconds: number): Sample {
  const counts = reports.flatMap((report) => report.counts)
  const waitsMs = reports.flatMap((report) => report.waitsMs)
  return {
    'acquisitions/s': sum(counts) / seconds,
    'p99 wait, ms': percentile(waitsMs, 0.99),
    fairness: fairness(counts),
  }
}

export const inRedis =
  (way: Task['way'], load: Load) =>
  async (seconds: number, defer: Defer): Promise<Sample> => {
    const client = await emptyRedis(defer)
    if (way === 'blpop') await client.rpush(KEY, 'permit')
    const beforeMs = await redisCpuMs(client)
    const reports = await compete({ ...load, way, at: await redisPort(), seconds })
    const served = sum(reports.map(({ waitsMs }) => waitsMs.length))
    return {
      ...summary(reports, seconds),
      'commands each': sum(reports.map(({ commands }) => commands)) / served,
      'server CPU each, µs': (1_000 * ((await redisCpuMs(client)) - beforeMs)) / served,
    }
  }
