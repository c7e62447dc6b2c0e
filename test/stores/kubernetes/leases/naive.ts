// A naive elector, as a negative control. It rounds seconds down, compares renewTime with its own wall clock, lets
// renewals overlap, and either ignores errors or treats them as a lost lease.

import type { InClusterLeases } from '../../../../src/stores/kubernetes/in-cluster.js'
import type { KubernetesLease } from '../../../../src/stores/kubernetes/index.js'
import { toMicroTime } from '../../../../src/stores/kubernetes/leases/micro-time.js'

export interface NaiveOptions {
  readonly ttlMs?: number
  /** Whether the elector ignores an error (`keep`) or treats it as a lost lease (`step down`). */
  readonly onError?: 'keep' | 'step down'
}

export class NaiveElector {
  /** Whether it considers itself the leader. */
  isLeader = false
  errors = 0
  /** How often it has stepped down after an error. */
  losses = 0
  readonly #api: InClusterLeases
  readonly #name: string
  readonly #identity: string
  readonly #options: NaiveOptions
  #cachedLease: KubernetesLease | undefined

  constructor(api: InClusterLeases, name: string, identity: string, options: NaiveOptions = {}) {
    this.#api = api
    this.#name = name
    this.#identity = identity
    this.#options = options
  }

  /** Acquires or renews the lease, and returns `isLeader`. Never rejects. */
  async tryAcquireOrRenew(): Promise<boolean> {
    try {
      this.isLeader = await this.#acquireOrRenew()
    } catch {
      this.errors++
      this.#cachedLease = undefined
      if (this.#options.onError === 'step down') {
        this.isLeader = false
        this.losses++
      }
    }
    return this.isLeader
  }

  async #acquireOrRenew(): Promise<boolean> {
    const leaseId = { name: this.#name, namespace: this.#api.namespace }
    const now = toMicroTime(Date.now() * 1e3)
    const spec = {
      holderIdentity: this.#identity,
      leaseDurationSeconds: Math.floor((this.#options.ttlMs ?? 2_000) / 1_000),
      renewTime: now,
    }

    let lease = this.#cachedLease
    try {
      lease ??= await this.#api.readNamespacedLease(leaseId)
    } catch (error) {
      if ((error as { code?: number }).code !== 404) throw error
      this.#cachedLease = await this.#api.createNamespacedLease({ ...leaseId, body: { metadata: leaseId, spec } })
      return true
    }

    const { holderIdentity, renewTime, leaseDurationSeconds = 0 } = lease.spec ?? {}
    const isExpired = Date.parse(String(renewTime)) + leaseDurationSeconds * 1_000 < Date.now()
    if (holderIdentity !== this.#identity && !isExpired) return false
    this.#cachedLease = await this.#api.replaceNamespacedLease({ ...leaseId, body: { ...lease, spec } })
    return true
  }
}
