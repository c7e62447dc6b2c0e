// Adapts comparisons to run behind a web server, where batching is harder. When callers run in loops, one reply wakes
// many of them together, whereas each HTTP request starts in a separate callback.
import type { CacheLibrary } from '../cache-races/library.js'
import { type Comparison, HOLDFAST, REQUESTS } from '../harness/benchmark.js'
import { compareHits, getOne, plainRedis } from './cache.js'
import type { Connect } from './redis.js'

/** Runs each comparison behind the web server, in a separate table that has the comparison's key as its title. */
export const behindWebServer = (sliceMs: number, comparisons: Readonly<Record<string, Comparison>>): Comparison[] =>
  Object.entries(comparisons).map(([title, comparison]) => ({ ...comparison, title, columns: [REQUESTS], sliceMs }))

export const turnsNote = (sliceMs: number): string => `Turns last ${sliceMs} ms.`

/** Adds a copy of the baseline, on a client that pipelines the commands of each event loop iteration. */
export function withPipelinedBaseline(
  createComparison: (connect: Connect) => Comparison,
  connect: Connect,
): Comparison {
  const { subjects, ...comparison } = createComparison(connect)
  const { open } = createComparison((defer) => connect(defer, { enableAutoPipelining: true })).baseline
  const pipelined = { name: 'plain, auto-pipelined', against: subjects[0]?.name ?? HOLDFAST, open }
  return { ...comparison, subjects: [...subjects, pipelined] }
}

export const cacheHits = (connect: Connect, variants: readonly CacheLibrary[] = []): Comparison =>
  compareHits({ level: 'redis', baseline: plainRedis, connect, variants, columns: [REQUESTS], callOf: getOne })
