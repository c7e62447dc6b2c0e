// A cached value has the reader's own shape and tenant, and is at least as new as every write that finished before the
// read.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'

const CACHE_DOWN = 'HOLDFAST_CACHE_DOWN'
const INVALIDATION_DELAYED = 'HOLDFAST_INVALIDATION_DELAYED'

export default {
  // The cache is in Redis. It also runs with a quorum, where one member is frozen.
  runsIn: ({ store }) => store === 'redis' || store === 'quorum',
  prepare: (pool) => pool.query('create table cached_counters (tenant text, id int, n int, primary key (tenant, id))'),
  jobs: ['counters'],

  expectSafe({ lines, tenant, event, storeWasUnsafe }) {
    const writes = lines.filter(({ type }) => type === 'done')
    for (const read of lines.filter(({ type }) => type === 'read')) {
      expect(read.rowTenant).toBe(tenant)
      // A value in the other release's shape would lack the field that was logged as `n`.
      expect(typeof read.n).toBe('number')

      if (event === 'planned-failover' && storeWasUnsafe(read.startMs)) continue
      const missedWrite = writes.find(({ id, n, atMs }) => id === read.id && atMs < read.startMs && n > read.n)
      expect(missedWrite, `a stale value: ${JSON.stringify(read)}`).toBeUndefined()
    }
  },

  warnings({ event, store }) {
    switch (event) {
      case 'silent-member':
        return store === 'redis' ? { must: [CACHE_DOWN, INVALIDATION_DELAYED] } : {}
      case 'server-restart':
      case 'changed-credentials':
        return { must: [CACHE_DOWN, INVALIDATION_DELAYED] }
      case 'full-server':
        return { may: ['HOLDFAST_CACHE_FULL', CACHE_DOWN, INVALIDATION_DELAYED] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'half-open-connections':
      case 'slow-server':
        return { may: [CACHE_DOWN, INVALIDATION_DELAYED] }
      default:
        return {}
    }
  },
} satisfies Feature
