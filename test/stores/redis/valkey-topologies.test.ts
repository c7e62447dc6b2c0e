// @module-tag soak/topologies
// In a soak run, repeats the tests of Cluster, Sentinel and replicas on Valkey. The full run covers Valkey only with
// driver/valkey.test.ts.
import { describe } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { useValkey } from '../../servers/redis.js'

useValkey()

const SUITES = {
  'a Cluster behind one address': () => import('./driver/clustered-address.test.js'),
  topologies: () => import('./leases/topologies.test.js'),
  'conformance in a Cluster': () => import('./leases/conformance-cluster.test.js'),
  'conformance through Sentinel': () => import('./leases/conformance-sentinel.test.js'),
  restarts: () => import('./leases/restart-holdoff.test.js'),
  'restarts without a volume': () => import('./leases/restart-without-volume.test.js'),
  'a later eviction policy': () => import('./driver/later-eviction.test.js'),
  reconnecting: () => import('./driver/reconnecting.test.js'),
}

describe.runIf(SOAK).each(Object.entries(SUITES))('on Valkey: %s', async (_, importSuite) => void (await importSuite()))
