// The tests of Clusters, Sentinel and replicas again, on Valkey. The full run has only driver/valkey.test.ts.
import { describe } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { useValkey } from '../../servers/redis.js'

useValkey()

const SUITES = {
  'one address': () => import('./driver/clustered-address.test.js'),
  topologies: () => import('./leases/topologies.test.js'),
  'conformance in a Cluster': () => import('./leases/conformance-cluster.test.js'),
  'conformance through Sentinel': () => import('./leases/conformance-sentinel.test.js'),
  reconnecting: () => import('./driver/reconnecting.test.js'),
}

describe.runIf(SOAK).each(Object.entries(SUITES))('on Valkey: %s', async (_, load) => void (await load()))
