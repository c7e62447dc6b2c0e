// A change to a row reaches each cache in time, or else the cache stops serving that row.
import { expect } from 'vitest'
import type { EventName, Feature } from '../feature.js'

const CHANGES_LOST = 'HOLDFAST_CHANGES_LOST'
const FOLLOW_FAILING = 'HOLDFAST_FOLLOW_FAILING'
const TABLES_REPAIRED = 'HOLDFAST_TABLES_REPAIRED'
const CACHE_WARNINGS = ['HOLDFAST_CACHE_DOWN', 'HOLDFAST_LOAD_FAILED']

/** The events in which no follower may be able to read changes. A Redis cache then serves stale values. */
const FOLLOWER_OUTAGE_EVENTS: EventName[] = [
  'server-restart',
  'half-open-connections',
  'slow-server',
  'busy-database',
  'hung-work',
]

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum'].includes(store),

  prepare: (pool) => pool.query('create table followed (id text primary key, n int)'),

  jobs: ['memory', 'redis'],

  expectSafe({ lines, event, storeWasUnsafeBetween, hasStalled }) {
    const staleReads = lines.filter(
      ({ type, job, atMs, committedAtMs }) =>
        type === 'stale' &&
        !storeWasUnsafeBetween(committedAtMs, atMs) &&
        !(job === 'redis' && (hasStalled || FOLLOWER_OUTAGE_EVENTS.includes(event))),
    )
    expect(staleReads).toEqual([])
  },

  warnings({ event, store }) {
    switch (event) {
      case 'hung-work':
        return { must: [FOLLOW_FAILING], may: [CHANGES_LOST] }
      case 'migration':
        return { must: [CHANGES_LOST], may: [FOLLOW_FAILING, TABLES_REPAIRED] }
      case 'server-restart':
        return {
          must: store === 'postgres' ? [FOLLOW_FAILING] : [],
          may: [CHANGES_LOST, FOLLOW_FAILING, ...CACHE_WARNINGS],
        }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'half-open-connections':
      case 'restored-backup':
      case 'full-server':
        return { may: [CHANGES_LOST, FOLLOW_FAILING, ...CACHE_WARNINGS] }
      case 'slow-server':
      case 'changed-credentials':
        return { may: [FOLLOW_FAILING, ...CACHE_WARNINGS] }
      // The follower shares the application's pool.
      case 'busy-database':
      case 'tenfold-keys':
        return { may: [FOLLOW_FAILING] }
      default:
        return {}
    }
  },
} satisfies Feature
