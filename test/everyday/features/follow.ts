// A change of a row reaches each cache in time, or the cache stops serving it.
import { expect } from 'vitest'
import type { EventName, Feature } from '../feature.js'

const LOST = 'HOLDFAST_CHANGES_LOST'
const FAILING = 'HOLDFAST_FOLLOW_FAILING'
const REPAIRED = 'HOLDFAST_TABLES_REPAIRED'
const CACHE_TROUBLE = ['HOLDFAST_CACHE_DOWN', 'HOLDFAST_LOAD_FAILED']

/** While no follower can read, a cache in Redis serves old values. */
const OUTAGES: EventName[] = ['server-restart', 'half-open-connections', 'slow-server', 'busy-database', 'hung-work']

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum'].includes(store),

  prepare: (pool) => pool.query('create table followed (id text primary key, n int)'),

  jobs: ['memory', 'redis'],

  expectSafe({ lines, event, storeWasUnsafeBetween, hasStalled }) {
    const stale = lines.filter(
      ({ type, job, at, committedAt }) =>
        type === 'stale' &&
        !storeWasUnsafeBetween(committedAt, at) &&
        !(job === 'redis' && (hasStalled || OUTAGES.includes(event))),
    )
    expect(stale).toEqual([])
  },

  warnings({ event, store }) {
    switch (event) {
      case 'hung-work':
        return { must: [FAILING], may: [LOST] }
      case 'migration':
        return { must: [LOST], may: [FAILING, REPAIRED] }
      case 'server-restart':
        return { must: store === 'postgres' ? [FAILING] : [], may: [LOST, FAILING, ...CACHE_TROUBLE] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'half-open-connections':
      case 'restored-backup':
      case 'full-server':
        return { may: [LOST, FAILING, ...CACHE_TROUBLE] }
      case 'slow-server':
      case 'changed-credentials':
        return { may: [FAILING, ...CACHE_TROUBLE] }
      // The follower shares the application's pool.
      case 'busy-database':
      case 'tenfold-keys':
        return { may: [FAILING] }
      default:
        return {}
    }
  },
} satisfies Feature
