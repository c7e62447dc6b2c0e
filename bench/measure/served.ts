// Adapts comparisons to run behind a web server, where batching is harder. When callers run in loops, one reply wakes
// many of them together, whereas each HTTP request starts in a separate callback.
import { type Comparison, type RateSubject, REQUESTS } from '../harness/benchmark.js'
import { getOne, redisHits } from './cache.js'
import type { Connect } from './redis.js'

export const SERVED_SLICE_MS = 100
export const TURNS_NOTE = `Turns last ${SERVED_SLICE_MS} ms.`

/** A handler that does nothing, which shows the most that any library could reach. */
const WEB_SERVER_ALONE: RateSubject = { name: 'web server alone', open: () => () => {} }

/** Runs each comparison behind the web server, in a separate table that has the comparison's key as its title. */
export const behindWebServer = (comparisons: Readonly<Record<string, Comparison>>): Comparison[] =>
  Object.entries(comparisons).map(([title, comparison]) => ({
    ...comparison,
    title,
    columns: [REQUESTS],
    subjects: [...comparison.subjects, WEB_SERVER_ALONE],
    sliceMs: SERVED_SLICE_MS,
  }))

export const cacheHits = (connect: Connect): Comparison => redisHits(connect, [REQUESTS], getOne)
