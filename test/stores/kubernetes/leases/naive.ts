// A naive elector, as a negative control. It rounds seconds down, compares renewTime with its own wall clock, lets
// renewals overlap, and either ignores errors or takes them for a loss.

import type { InClusterLeases } from '../../../../src/stores/kubernetes/in-cluster.js'
import type { KubernetesLease } from '../../../../src/stores/kubernetes/index.js'
import { toMicroTime } from '../../../../src/stores/kubernetes/leases/micro-time.js'

export interface NaiveOptions {
  readonly ttlMs?: number
  /** Whether the elector ignores an error (`keep`) or takes it for a loss (`step down`). */
  readonly onError?: 'keep' | 'step down'
}

export class NaiveElector {
  /** Whether it considers itself the leader. */
  isLeader = false
  errors = 0
  /** How often it gave up what it had. */
  losses = 0
  readonly #api: InClusterLeases
  readonly #name: string
  readonly #me: string
  readonly #options: NaiveOptions
  #cached: KubernetesLease | undefined

  constructor(api: InClusterLeases, name: string, me: string, options: NaiveOptions = {}) {
    this.#api = api
    this.#name = name
    this.#me = me
    this.#options = options
  }

  /** Takes the lease or renews it. Never fails. */
  async tryAcquireOrRenew(): Promise<boolean> {
    try {
      this.isLeader = await this.#try()
    } catch {
      this.errors++
      this.#cached = undefined
      if (this.#options.onError === 'step down') {
        this.isLeader = false
        this.losses++
      }
    }
    return this.isLeader
  }

  async #try(): Promise<boolean> {
    const at = { name: this.#name, namespace: this.#api.namespace }
    const now = toMicroTime(Date.now() * 1e3)
    const spec = {
      holderIdentity: this.#me,
      leaseDurationSeconds: Math.floor((this.#options.ttlMs ?? 2_000) / 1_000),
      renewTime: now,
    }
    let lease = this.#cached
    try {
      lease ??= await this.#api.readNamespacedLease(at)
    } catch (error) {
      if ((error as { code?: number }).code !== 404) throw error
      this.#cached = await this.#api.createNamespacedLease({ ...at, body: { metadata: at, spec } })
      return true
    }
    const { holderIdentity, renewTime, leaseDurationSeconds = 0 } = lease.spec ?? {}
    const isOver = Date.parse(String(renewTime)) + leaseDurationSeconds * 1_000 < Date.now()
    if (holderIdentity !== this.#me && !isOver) return false
    this.#cached = await this.#api.replaceNamespacedLease({ ...at, body: { ...lease, spec } })
    return true
  }
}
