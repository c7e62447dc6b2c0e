// The lease store for Kubernetes. The lease logic, including expiry, is in stores/shared/versioned.
//
// - Each key is a Lease object, which can be shared with the leader election of client-go (lease.ts).
// - An acquire is atomic because each write is a compare-and-set on the Lease's resourceVersion (backend.ts).
// - A fencing token combines the Lease's creation time with its number of grants.
// - Waiters are woken through one watch of the namespace (watch.ts). Without a watch, they poll.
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
import { findRefusal } from './refusal.js'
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

const REQUIRED_METHODS = [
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
  checkMethods('api', api, REQUIRED_METHODS, expected)
  const { namespace, clock = systemClock, random } = options
  checkNamespace(namespace)

  const builtInWatch = hasMethods(api, 'watch') ? (api as KubernetesLeases & KubernetesWatch) : false
  const watch = options.watch ?? builtInWatch
  if (watch !== false)
    checkMethods('watch', watch, ['watch'], 'must be a Watch of @kubernetes/client-node: new Watch(config)')
  const sharedWatch = watch === false ? undefined : new SharedWatch(watch, namespace, clock)

  const backend = createKubernetesBackend(api, namespace, clock, sharedWatch)
  // `isForgettable` is only for pruning, and this store never deletes a Lease.
  const { isForgettable: _, ...store } = createVersionedStore({
    name: 'kubernetes',
    capabilities: { ...kubernetesCapabilities, wakeUp: sharedWatch === undefined ? 'poll' : 'push' },
    backend,
    clock,
    random,
  })
  return { ...store, timeMs: backend.timeMs, findRefusal: (key, call) => findRefusal(backend, key, call) }
}
