// A lock has one holder at a time, and its tokens rise.
import type { Feature } from '../feature.js'
import { expectMutualExclusion } from '../turns.js'

const LEASE_LOST = 'HOLDFAST_LEASE_LOST'
const STORE_FAILING = 'HOLDFAST_STORE_FAILING'
const TABLES_REPAIRED = 'HOLDFAST_TABLES_REPAIRED'

export default {
  jobs: ['orders', 'import'],

  expectSafe: (evidence) => expectMutualExclusion(evidence, ['orders']),

  warnings({ event, store }) {
    switch (event) {
      case 'hung-work':
        return { must: [LEASE_LOST] }
      case 'server-restart':
        return { must: [LEASE_LOST, STORE_FAILING] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'slow-server':
      case 'restored-backup':
        return { may: [LEASE_LOST, STORE_FAILING] }
      case 'half-open-connections':
        // The Redis and NATS clients have one connection, and replace it only after more than a TTL.
        return store === 'redis' || store === 'nats'
          ? { must: [LEASE_LOST], may: [STORE_FAILING] }
          : { may: [LEASE_LOST, STORE_FAILING] }
      case 'silent-member':
        // The NATS client leaves an unresponsive server only after several pings.
        return store === 'nats' ? { may: [STORE_FAILING] } : {}
      case 'migration':
        return { must: store === 'redis' || store === 'mongodb' ? [LEASE_LOST] : [LEASE_LOST, TABLES_REPAIRED] }
      case 'full-server':
        return { may: [STORE_FAILING] }
      case 'changed-credentials':
        return { must: [STORE_FAILING] }
      default:
        return {}
    }
  },
} satisfies Feature
