// What the benchmarks behind a web server share. One reply wakes many callers in loops together, but each request
// starts in its own callback, so batching is harder here.
import type { CacheLibrary } from '../cache-races/library.js'
import { type Comparison, HOLDFAST, REQUESTS } from '../harness/benchmark.js'
import { getOne, hits, plainRedis } from './cache.js'
import type { Connect } from './redis.js'

/** Gives each comparison a table with the title of its key. */
export const served = (sliceMs: number, comparisons: Readonly<Record<string, Comparison>>): Comparison[] =>
  Object.entries(comparisons).map(([title, comparison]) => ({ ...comparison, title, columns: [REQUESTS], sliceMs }))

export const turnsNote = (sliceMs: number): string => `Turns last ${sliceMs} ms.`

/** Adds the baseline once more, on a client that pipelines the commands of each turn. */
export function onRedis(compare: (connect: Connect) => Comparison, connect: Connect): Comparison {
  const { subjects, ...comparison } = compare(connect)
  const { open } = compare((defer) => connect(defer, { enableAutoPipelining: true })).baseline
  const pipelined = { name: 'plain, auto-pipelined', against: subjects[0]?.name ?? HOLDFAST, open }
  return { ...comparison, subjects: [...subjects, pipelined] }
}

export const cacheHits = (connect: Connect, variants: readonly CacheLibrary[] = []): Comparison =>
  hits({ level: 'redis', baseline: plainRedis, connect, variants, columns: [REQUESTS], callOf: getOne })
