// Runs the contention benchmarks: callers in four processes compete for one key, and their reports are combined into
// throughput, wait time and fairness.
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import type { Defer, Sample, Samples } from '../harness/benchmark.js'
import { fairness, percentile, sum } from '../harness/statistics.js'
import type { Competitor, Report, Task } from '../workers/competitor.js'
import { emptyRedis, redisCpuMs, redisPort } from './redis.js'

export const PROCESSES = 4
/** The time allowed for each process to open its connections before all start together. */
const CONNECT_MS = 100
const KEY = 'report'

export const BETTER_BY_COLUMN: NonNullable<Samples['better']> = {
  'acquisitions/s': 'higher',
  'p99 wait, ms': 'lower',
  fairness: 'higher',
  'server CPU each, µs': 'lower',
}

/** All samples share these processes, so that their code stays JIT-compiled. They exit with this process. */
const competitors: RemoteProcess<Competitor>[] = []

export type Load = Pick<Task, 'limit' | 'callers' | 'workMs' | 'pauseMs'>

export async function compete(task: Omit<Task, 'key' | 'startAtMs'>): Promise<Report[]> {
  if (competitors.length === 0) {
    const program = await bundleProgram(new URL('../workers/competitor.ts', import.meta.url))
    while (competitors.length < PROCESSES) competitors.push(new RemoteProcess(program, []))
    await Promise.all(competitors.map((competitor) => competitor.call('ping')))
  }

  const startAtMs = Date.now() + CONNECT_MS
  return Promise.all(competitors.map((competitor) => competitor.call('compete', { ...task, key: KEY, startAtMs })))
}

export function summarizeReports(reports: readonly Report[], seconds: number): Sample {
  const counts = reports.flatMap((report) => report.counts)
  const waitsMs = reports.flatMap((report) => report.waitsMs)
  return {
    'acquisitions/s': sum(counts) / seconds,
    'p99 wait, ms': percentile(waitsMs, 0.99),
    fairness: fairness(counts),
  }
}

export const competeInRedis =
  (way: Task['way'], load: Load) =>
  async (seconds: number, defer: Defer): Promise<Sample> => {
    const client = await emptyRedis(defer)
    if (way === 'blpop') await client.rpush(KEY, 'permit')

    const cpuBeforeMs = await redisCpuMs(client)
    const reports = await compete({ ...load, way, at: await redisPort(), seconds })
    const acquisitions = sum(reports.map(({ waitsMs }) => waitsMs.length))
    return {
      ...summarizeReports(reports, seconds),
      'commands each': sum(reports.map(({ commands }) => commands)) / acquisitions,
      'server CPU each, µs': (1_000 * ((await redisCpuMs(client)) - cpuBeforeMs)) / acquisitions,
    }
  }
