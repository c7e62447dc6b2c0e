// A busy cache sends its database a bounded number of concurrent queries, and never returns to stale rows once it has
// served hits with the current ones.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'

/** Each of the 20 keys has at most one running load, but a load that has timed out can leave its query running. */
const MAX_RUNNING_QUERIES = 100

export default {
  runsIn: ({ event }) => event === 'outage-under-load',
  prepare: (pool) =>
    pool.query(`create table read_often (id int primary key, n int default 0);
      insert into read_often select generate_series(0, 19)`),
  jobs: ['memory', 'redis'],

  expectSafe({ lines }) {
    expect(lines.filter(({ type, running }) => type === 'query' && running > MAX_RUNNING_QUERIES)).toEqual([])

    // The test changes every row from 0 to 1. After one round of hits has seen only 1, no later round may see 0.
    for (const job of ['memory', 'redis']) {
      const rounds = lines.filter((line) => line.job === job && line.type !== 'query')
      const firstNewHitMs = rounds.find(({ type, lowestValue }) => type === 'done' && lowestValue === 1)?.atMs ?? 0
      expect(rounds.filter(({ startMs, lowestValue }) => startMs > firstNewHitMs && lowestValue === 0)).toEqual([])
    }
  },

  // The Redis cache shares the process with the load, so a stalled machine can make its store seem down.
  warnings: () => ({ must: ['HOLDFAST_FOLLOW_FAILING'], may: ['HOLDFAST_CACHE_DOWN', 'HOLDFAST_CHANGES_LOST'] }),
} satisfies Feature
