// An elector that decides as client-go's, driven by hand: what shares a Lease with Holdfast in clusters. Written after
// `tryAcquireOrRenew` and `release` of tools/leaderelection/leaderelection.go, and `LeaseLock` of
// tools/leaderelection/resourcelock/leaselock.go, in kubernetes/client-go. Its rules changed with these versions, and
// `CLIENT_GO` has one of each kind:
//   0.17  compares the record as JSON, in which times are whole seconds (metav1.Time); before that every digit
//   0.27  waits for the `leaseDurationSeconds` that stand in the Lease; before that for its own duration
//   0.30  renews over what it wrote last, without reading it first
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import type { KubernetesLease, KubernetesLeaseSpec, KubernetesLeases } from '../../../../src/stores/kubernetes/index.js'
import { fromMicroTime, toMicroTime } from '../../../../src/stores/kubernetes/leases/micro-time.js'

/** Versions of client-go, one of each set of rules; the numbers are those of Kubernetes 1.x. */
export const CLIENT_GO_VERSIONS = [16, 26, 29, 35] as const

export interface ElectorOptions {
  readonly identity: string
  /** LeaseDuration. */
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
  readonly #at: { name: string; namespace: string }
  readonly #options: ElectorOptions
  readonly #version: number
  readonly #clock: Clock
  /** The Lease as it was last read or written, and what it said of the election. */
  #lease: KubernetesLease | undefined
  #observed: KubernetesLeaseSpec = {}
  #observedRaw = ''
  #observedMs = 0

  constructor(api: LeaseLock, name: string, options: ElectorOptions) {
    this.#api = api
    this.#at = { name, namespace: options.namespace ?? 'default' }
    this.#options = options
    this.#version = options.version ?? Math.max(...CLIENT_GO_VERSIONS)
    this.#clock = options.clock ?? systemClock
  }

  /** One turn, which client-go takes every RetryPeriod: whether it leads. */
  async tryAcquireOrRenew(): Promise<boolean> {
    const nowMs = this.#clock.monoMs()
    const { identity, seconds } = this.#options
    const now = this.#now()
    const mine = { holderIdentity: identity, leaseDurationSeconds: seconds, acquireTime: now, renewTime: now }
    const renewed = ({ acquireTime, leaseTransitions = 0 }: KubernetesLeaseSpec) => ({
      ...mine,
      acquireTime,
      leaseTransitions,
    })
    const isFast = this.#version >= 30 && this.#leads && this.#isValid(nowMs)
    if (isFast && (await this.#replace(renewed(this.#observed)))) return true
    try {
      this.#lease = await this.#api.readNamespacedLease(this.#at)
    } catch (error) {
      if ((error as { code?: unknown }).code !== 404) return false
      return this.#create({ ...mine, leaseTransitions: 0 })
    }
    const found = this.#lease.spec ?? {}
    const raw = this.#rawOf(found)
    if (raw !== this.#observedRaw) {
      this.#observe(found)
      this.#observedRaw = raw
    }
    if ((found.holderIdentity ?? '') !== '' && this.#isValid(nowMs) && !this.#leads) return false
    return this.#replace(
      this.#leads ? renewed(found) : { ...mine, leaseTransitions: (found.leaseTransitions ?? 0) + 1 },
    )
  }

  /** Releases the Lease, as with ReleaseOnCancel. */
  async release(): Promise<void> {
    this.#lease = await this.#api.readNamespacedLease(this.#at)
    const now = this.#now()
    const { leaseTransitions = 0 } = this.#lease.spec ?? {}
    const spec = { holderIdentity: '', leaseDurationSeconds: 1, acquireTime: now, renewTime: now, leaseTransitions }
    if (this.#leads && !(await this.#replace(spec))) throw new Error('the Lease could not be released')
  }

  get #leads(): boolean {
    return this.#observed.holderIdentity === this.#options.identity
  }

  #isValid(nowMs: number): boolean {
    const seconds = this.#version >= 27 ? (this.#observed.leaseDurationSeconds ?? 0) : this.#options.seconds
    return this.#observedMs + seconds * 1_000 > nowMs
  }

  /** What two records are compared by. */
  #rawOf(spec: KubernetesLeaseSpec): string {
    const timeOf = (time: unknown) => {
      const us = fromMicroTime(time)
      if (us !== undefined) return toMicroTime(this.#version < 17 ? us : Math.floor(us / 1e6) * 1e6)
      if (this.#version < 17) throw new Error('panic: nil pointer dereference') // it reads the time behind the pointer
      return null
    }
    return JSON.stringify([
      spec.holderIdentity ?? '',
      spec.leaseDurationSeconds ?? 0,
      timeOf(spec.acquireTime),
      timeOf(spec.renewTime),
      spec.leaseTransitions ?? 0,
    ])
  }

  #now(): string {
    return toMicroTime(Math.floor(this.#clock.wallMs() * 1e3))
  }

  #observe(spec: KubernetesLeaseSpec): void {
    this.#observed = spec
    this.#observedMs = this.#clock.monoMs()
  }

  #create(spec: KubernetesLeaseSpec): Promise<boolean> {
    const { name, namespace } = this.#at
    return this.#write(spec, () =>
      this.#api.createNamespacedLease({ namespace, body: { metadata: { name, namespace }, spec } }),
    )
  }

  #replace(spec: KubernetesLeaseSpec): Promise<boolean> {
    return this.#write(spec, () => this.#api.replaceNamespacedLease({ ...this.#at, body: { ...this.#lease, spec } }))
  }

  /** Any error is a turn that has failed. */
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
