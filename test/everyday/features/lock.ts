// A lock has one holder at a time, and its tokens rise.
import type { Feature } from '../feature.js'
import { expectMutualExclusion } from '../turns.js'

const LOST = 'HOLDFAST_LEASE_LOST'
const FAILING = 'HOLDFAST_STORE_FAILING'
const REPAIRED = 'HOLDFAST_TABLES_REPAIRED'

export default {
  jobs: ['orders', 'import'],

  expectSafe: (evidence) => expectMutualExclusion(evidence, ['orders']),

  warnings({ event, store }) {
    switch (event) {
      case 'hung-work':
        return { must: [LOST] }
      case 'server-restart':
        return { must: [LOST, FAILING] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'slow-server':
      case 'restored-backup':
        return { may: [LOST, FAILING] }
      case 'half-open-connections':
        // The clients of Redis and NATS have one connection, and replace it only after more than a TTL.
        return store === 'redis' || store === 'nats' ? { must: [LOST], may: [FAILING] } : { may: [LOST, FAILING] }
      case 'silent-member':
        // The NATS client leaves a silent server only after several pings.
        return store === 'nats' ? { may: [FAILING] } : {}
      case 'migration':
        return { must: store === 'redis' || store === 'mongodb' ? [LOST] : [LOST, REPAIRED] }
      case 'full-server':
        return { may: [FAILING] }
      case 'changed-credentials':
        return { must: [FAILING] }
      default:
        return {}
    }
  },
} satisfies Feature
