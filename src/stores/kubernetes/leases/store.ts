// The lease store for Kubernetes Lease objects, which it can share with the leader election of client-go. The protocol,
// including expiry, is in stores/shared/versioned.
//
// With `@kubernetes/client-node`, a wrong local clock can make a live Lease look abandoned. `tryHold` then waits for
// the holder's next renewal.
import { checkMethods, hasMethods } from '../../../core/checks.js'
import { type Clock, systemClock } from '../../../core/clock.js'
import { KEY_BYTES_MAX } from '../../../core/keys.js'
import { checkOptions } from '../../../core/options.js'
import type { Random } from '../../../core/random.js'
import type { LeaseStore, StoreCapabilities } from '../../../protocol/contract.js'
import { createVersionedStore } from '../../shared/versioned/store.js'
import type { KubernetesLeases, KubernetesWatch } from '../driver/client.js'
import { createKubernetesBackend } from './backend.js'
import { checkNamespace } from './names.js'
import { SharedWatch } from './watch.js'

/** Options of `kubernetesStore`. */
export interface KubernetesStoreOptions {
  /** The namespace of the Leases. */
  readonly namespace: string
  /**
   * The source of wake-ups: `new Watch(kubeConfig)`. Default: the watch of `inClusterLeases`, or none for other
   * clients.
   * Without a watch, or with `false`, waiters poll and need no permission to watch.
   */
  readonly watch?: KubernetesWatch | false
  /** The clock that measures the time since a holder's last renewal. Default: the system clock. */
  readonly clock?: Clock
  /** The source of jitter. Default: the platform's generator. */
  readonly random?: Random
}

/** The capabilities of the Kubernetes store. Without a watch, `wakeUp` is `poll`. */
export const kubernetesCapabilities: StoreCapabilities = {
  clock: 'observed',
  tokens: 'transitions',
  holdSurvives: ['client restart', 'store restart', 'fail-over', 'power loss'],
  tokensSurvive: ['store restart', 'fail-over'],
  ttlMsMin: 1_000,
  ttlMsGrain: 1_000,
  wakeUp: 'push',
  fair: false,
  lastRenewal: true,
  tokenFloor: false,
  keyBytesMax: KEY_BYTES_MAX,
}

const METHODS = [
  'readNamespacedLease',
  'createNamespacedLease',
  'replaceNamespacedLease',
  'listNamespacedLease',
] as const

/**
 * Creates a store that keeps leases as Leases of coordination.k8s.io/v1, through the `CoordinationV1Api` of
 * `@kubernetes/client-node` 1.4. The API server does not expire Leases. To take over from a dead holder, a waiting
 * process must itself see the Lease go without a renewal for a full TTL. TTLs are rounded up to whole seconds. The
 * first grant of a new key takes a second.
 *
 * Throws InvalidArgumentError for an invalid API object or namespace.
 *
 * @example
 * ```ts
 * import { CoordinationV1Api, KubeConfig, Watch } from '@kubernetes/client-node'
 * import { kubernetesStore } from 'holdfast/kubernetes'
 *
 * const config = new KubeConfig()
 * config.loadFromDefault()
 * const api = config.makeApiClient(CoordinationV1Api)
 * const store = kubernetesStore(api, { namespace: 'jobs', watch: new Watch(config) })
 * const leases = createLeases({ store })
 * await leases.hold('report', ({ signal }) => writeReport(signal))
 * ```
 */
export function kubernetesStore(api: KubernetesLeases, options: KubernetesStoreOptions): LeaseStore {
  checkOptions(options, ['namespace', 'watch', 'clock', 'random'])
  const expected = 'must be a CoordinationV1Api of @kubernetes/client-node: config.makeApiClient(CoordinationV1Api)'
  checkMethods('api', api, METHODS, expected)
  const { namespace, clock = systemClock, random } = options
  checkNamespace(namespace)
  const ownWatch = hasMethods(api, 'watch') ? (api as KubernetesLeases & KubernetesWatch) : false
  const watch = options.watch ?? ownWatch
  if (watch !== false)
    checkMethods('watch', watch, ['watch'], 'must be a Watch of @kubernetes/client-node: new Watch(config)')
  const hub = watch === false ? undefined : new SharedWatch(watch, namespace, clock)
  const records = createKubernetesBackend(api, namespace, clock, hub)
  const { isForgettable: _, ...store } = createVersionedStore({
    name: 'kubernetes',
    capabilities: { ...kubernetesCapabilities, wakeUp: hub === undefined ? 'poll' : 'push' },
    records,
    clock,
    random,
  })
  return { ...store, timeMs: records.timeMs }
}
