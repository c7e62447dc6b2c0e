// A read of the cache returns the reader's own shape and tenant, and is at least as new as every write before it.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'

const DOWN = 'HOLDFAST_CACHE_DOWN'
const DELAYED = 'HOLDFAST_INVALIDATION_DELAYED'

export default {
  // The cache is in Redis. It also runs beside the quorum's silent member.
  runsIn: ({ store }) => store === 'redis' || store === 'quorum',
  prepare: (pool) => pool.query('create table cached_counters (tenant text, id int, n int, primary key (tenant, id))'),
  jobs: ['counters'],

  expectSafe({ lines, tenant, event, storeWasUnsafe }) {
    const writes = lines.filter(({ type }) => type === 'done')
    for (const read of lines.filter(({ type }) => type === 'read')) {
      expect([read.of, typeof read.n]).toEqual([tenant, 'number'])
      if (event === 'planned-failover' && storeWasUnsafe(read.from)) continue
      const missed = writes.find(({ id, n, at }) => id === read.id && at < read.from && n > read.n)
      expect(missed, `an old value: ${JSON.stringify(read)}`).toBeUndefined()
    }
  },

  warnings({ event, store }) {
    switch (event) {
      case 'silent-member':
        return store === 'redis' ? { must: [DOWN, DELAYED] } : {}
      case 'server-restart':
      case 'changed-credentials':
        return { must: [DOWN, DELAYED] }
      case 'full-server':
        return { may: ['HOLDFAST_CACHE_FULL', DOWN, DELAYED] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'half-open-connections':
      case 'slow-server':
        return { may: [DOWN, DELAYED] }
      default:
        return {}
    }
  },
} satisfies Feature
