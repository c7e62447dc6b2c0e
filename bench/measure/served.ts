// Adapts comparisons to run behind a web server, where batching is harder. When callers run in loops, one reply wakes
// many of them together, whereas each HTTP request starts in a separate callback.
import { type Comparison, REQUESTS } from '../harness/benchmark.js'
import { getOne, redisHits } from './cache.js'
import type { Connect } from './redis.js'

/** Runs each comparison behind the web server, in a separate table that has the comparison's key as its title. */
export const behindWebServer = (sliceMs: number, comparisons: Readonly<Record<string, Comparison>>): Comparison[] =>
  Object.entries(comparisons).map(([title, comparison]) => ({ ...comparison, title, columns: [REQUESTS], sliceMs }))

export const turnsNote = (sliceMs: number): string => `Turns last ${sliceMs} ms.`

export const cacheHits = (connect: Connect): Comparison => redisHits(connect, [REQUESTS], getOne)
