// Simulates the leader elector of client-go, which may share a Lease with Holdfast in a cluster. It has no loop, so the
// test makes each attempt. It follows `tryAcquireOrRenew` and `release` in tools/leaderelection/leaderelection.go, and
// `LeaseLock` in tools/leaderelection/resourcelock/leaselock.go, of kubernetes/client-go.
//
// The rules of client-go changed in these versions:
//   0.17  compares records as JSON, in which times are whole seconds (metav1.Time). Earlier versions use every digit.
//   0.27  waits for the Lease's `leaseDurationSeconds`. Earlier versions wait for their own duration.
//   0.30  renews on top of its last write, without reading the Lease first.
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import type { KubernetesLease, KubernetesLeaseSpec, KubernetesLeases } from '../../../../src/stores/kubernetes/index.js'
import { fromMicroTime, toMicroTime } from '../../../../src/stores/kubernetes/leases/micro-time.js'

/** One minor version of client-go for each set of rules. The numbers match those of Kubernetes 1.x. */
export const CLIENT_GO_VERSIONS = [16, 26, 29, 35] as const

export interface ElectorOptions {
  readonly identity: string
  /** client-go's LeaseDuration. */
  readonly seconds: number
  /** The version of client-go: 35 is 0.35. Default: the newest. */
  readonly version?: (typeof CLIENT_GO_VERSIONS)[number]
  readonly clock?: Clock
  readonly namespace?: string
}

/** The calls of client-go's LeaseLock. */
type LeaseLock = Pick<KubernetesLeases, 'readNamespacedLease' | 'createNamespacedLease' | 'replaceNamespacedLease'>

export class Elector {
  readonly #api: LeaseLock
  readonly #leaseId: { name: string; namespace: string }
  readonly #options: ElectorOptions
  readonly #version: number
  readonly #clock: Clock
  /** The Lease as it was last read or written. */
  #lease: KubernetesLease | undefined
  /** The election record that was last observed, its comparable form, and when it last changed. */
  #observed: KubernetesLeaseSpec = {}
  #observedRaw = ''
  #observedAtMs = 0

  constructor(api: LeaseLock, name: string, options: ElectorOptions) {
    this.#api = api
    this.#leaseId = { name, namespace: options.namespace ?? 'default' }
    this.#options = options
    this.#version = options.version ?? Math.max(...CLIENT_GO_VERSIONS)
    this.#clock = options.clock ?? systemClock
  }

  /** Makes one attempt, as client-go does every RetryPeriod. Returns whether this elector is the leader. */
  async tryAcquireOrRenew(): Promise<boolean> {
    const nowMs = this.#clock.monoMs()
    const { identity, seconds } = this.#options
    const now = this.#now()
    const ownSpec = { holderIdentity: identity, leaseDurationSeconds: seconds, acquireTime: now, renewTime: now }
    const toRenewedSpec = ({ acquireTime, leaseTransitions = 0 }: KubernetesLeaseSpec) => ({
      ...ownSpec,
      acquireTime,
      leaseTransitions,
    })

    const canSkipRead = this.#version >= 30 && this.#isLeader && this.#isLeaseValid(nowMs)
    if (canSkipRead && (await this.#replace(toRenewedSpec(this.#observed)))) return true

    try {
      this.#lease = await this.#api.readNamespacedLease(this.#leaseId)
    } catch (error) {
      if ((error as { code?: unknown }).code !== 404) return false
      return this.#create({ ...ownSpec, leaseTransitions: 0 })
    }

    const storedSpec = this.#lease.spec ?? {}
    const raw = this.#toRawRecord(storedSpec)
    if (raw !== this.#observedRaw) {
      this.#observe(storedSpec)
      this.#observedRaw = raw
    }

    if ((storedSpec.holderIdentity ?? '') !== '' && this.#isLeaseValid(nowMs) && !this.#isLeader) return false
    return this.#replace(
      this.#isLeader
        ? toRenewedSpec(storedSpec)
        : { ...ownSpec, leaseTransitions: (storedSpec.leaseTransitions ?? 0) + 1 },
    )
  }

  /** Releases the Lease, as with ReleaseOnCancel. */
  async release(): Promise<void> {
    this.#lease = await this.#api.readNamespacedLease(this.#leaseId)
    const now = this.#now()
    const { leaseTransitions = 0 } = this.#lease.spec ?? {}
    const spec = { holderIdentity: '', leaseDurationSeconds: 1, acquireTime: now, renewTime: now, leaseTransitions }
    if (this.#isLeader && !(await this.#replace(spec))) throw new Error('the Lease could not be released')
  }

  get #isLeader(): boolean {
    return this.#observed.holderIdentity === this.#options.identity
  }

  #isLeaseValid(nowMs: number): boolean {
    const seconds = this.#version >= 27 ? (this.#observed.leaseDurationSeconds ?? 0) : this.#options.seconds
    return this.#observedAtMs + seconds * 1_000 > nowMs
  }

  /** Returns the string that client-go compares to detect a change of the record. */
  #toRawRecord(spec: KubernetesLeaseSpec): string {
    const formatTime = (time: unknown) => {
      const us = fromMicroTime(time)
      if (us !== undefined) return toMicroTime(this.#version < 17 ? us : Math.floor(us / 1e6) * 1e6)
      if (this.#version < 17) throw new Error('panic: nil pointer dereference') // on a missing time
      return null
    }
    return JSON.stringify([
      spec.holderIdentity ?? '',
      spec.leaseDurationSeconds ?? 0,
      formatTime(spec.acquireTime),
      formatTime(spec.renewTime),
      spec.leaseTransitions ?? 0,
    ])
  }

  #now(): string {
    return toMicroTime(Math.floor(this.#clock.wallMs() * 1e3))
  }

  #observe(spec: KubernetesLeaseSpec): void {
    this.#observed = spec
    this.#observedAtMs = this.#clock.monoMs()
  }

  #create(spec: KubernetesLeaseSpec): Promise<boolean> {
    const { name, namespace } = this.#leaseId
    return this.#write(spec, () =>
      this.#api.createNamespacedLease({ namespace, body: { metadata: { name, namespace }, spec } }),
    )
  }

  #replace(spec: KubernetesLeaseSpec): Promise<boolean> {
    return this.#write(spec, () =>
      this.#api.replaceNamespacedLease({ ...this.#leaseId, body: { ...this.#lease, spec } }),
    )
  }

  /** Any error counts as a failed attempt. */
  async #write(spec: KubernetesLeaseSpec, send: () => Promise<KubernetesLease>): Promise<boolean> {
    try {
      this.#lease = await send()
    } catch {
      return false
    }
    this.#observe(spec)
    return true
  }
}
