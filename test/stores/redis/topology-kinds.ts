// Chooses the clients for the tests of Cluster and Sentinel.
import { type ClientKind, clientKinds } from './clients.js'

/** The clients for the long tests on a Cluster or through Sentinel. The older versions join them in a soak run. */
export const topologyClientKinds: readonly ClientKind[] = clientKinds.filter(
  ({ name }) => name.endsWith(' 6') || process.env.HOLDFAST_SOAK === '1',
)
