// A test's namespace on the API server: its service accounts, and its Leases as an administrator sees them.
import { type KubernetesLease, kubernetesRole } from '../../src/stores/kubernetes/index.js'
import { waitUntil } from './waiting.js'

export interface ApiRequestOptions {
  /** A string is sent as YAML. */
  readonly body?: object | string
  /** Default: the token of the cluster's administrator. */
  readonly token?: string
}

interface KubernetesAdmin {
  ask<Result>(method: string, path: string, options?: ApiRequestOptions): Promise<Result>
}

export type Verb = 'get' | 'create' | 'update' | 'list' | 'watch'
/** The verbs in the documented Role. */
export const ROLE_VERBS: readonly Verb[] = ['get', 'create', 'update', 'list', 'watch']

export interface ServiceAccount {
  readonly token: string
  /** Replaces the verbs in the account's Role, and waits until the server applies them. */
  allow(verbs: readonly Verb[]): Promise<void>
}

const RBAC_API_GROUP = 'rbac.authorization.k8s.io'

export class KubernetesNamespace {
  readonly name: string
  /** The token of a service account that has the documented Role and no other privileges. */
  token = ''
  readonly #admin: KubernetesAdmin
  readonly #leasesPath: string
  #accountCount = 0

  private constructor(admin: KubernetesAdmin, name: string) {
    this.#admin = admin
    this.name = name
    this.#leasesPath = `/apis/coordination.k8s.io/v1/namespaces/${name}/leases`
  }

  static async create(admin: KubernetesAdmin, name: string): Promise<KubernetesNamespace> {
    await admin.ask('POST', '/api/v1/namespaces', { body: { metadata: { name } } })
    const namespace = new KubernetesNamespace(admin, name)
    namespace.token = (await namespace.createAccount()).token
    return namespace
  }

  /** Creates a service account with the documented Role. If `verbs` are given, they replace the Role's verbs. */
  async createAccount(verbs?: readonly Verb[]): Promise<ServiceAccount> {
    const admin = this.#admin
    const namespace = this.name
    const name = `app-${++this.#accountCount}`
    const accountsPath = `/api/v1/namespaces/${namespace}/serviceaccounts`
    const rbacPath = `/apis/${RBAC_API_GROUP}/v1/namespaces/${namespace}`
    const role = kubernetesRole({ namespace, name })
    const binding = {
      metadata: { name },
      roleRef: { apiGroup: RBAC_API_GROUP, kind: 'Role', name },
      subjects: [{ kind: 'ServiceAccount', name, namespace }],
    }

    await admin.ask('POST', accountsPath, { body: { metadata: { name } } })
    await admin.ask('POST', `${rbacPath}/roles`, { body: role })
    await admin.ask('POST', `${rbacPath}/rolebindings`, { body: binding })
    const { status } = await admin.ask<{ status: { token: string } }>('POST', `${accountsPath}/${name}/token`, {
      body: {},
    })

    const allow = async (verbs: readonly Verb[]) => {
      await admin.ask('PUT', `${rbacPath}/roles/${name}`, { body: role.replace(/verbs: .*/, `verbs: [${verbs}]`) })
      await this.#waitForVerbs(status.token, verbs)
    }
    await (verbs === undefined ? this.#waitForVerbs(status.token, ROLE_VERBS) : allow(verbs))
    return { token: status.token, allow }
  }

  /** Returns the Lease, or undefined if there is none. */
  async readLease(name: string): Promise<KubernetesLease | undefined> {
    try {
      return await this.#admin.ask('GET', `${this.#leasesPath}/${name}`)
    } catch (error) {
      if ((error as { code?: unknown }).code === 404) return undefined
      throw error
    }
  }

  async listLeases(): Promise<KubernetesLease[]> {
    return (await this.#admin.ask<{ items: KubernetesLease[] }>('GET', this.#leasesPath)).items
  }

  async createLease(body: KubernetesLease): Promise<void> {
    await this.#admin.ask('POST', this.#leasesPath, { body })
  }

  async deleteLease(name: string): Promise<void> {
    await this.#admin.ask('DELETE', `${this.#leasesPath}/${name}`)
  }

  /** The server authorizes from a cache, so a changed Role takes a moment to apply. */
  async #waitForVerbs(token: string, verbs: readonly Verb[]): Promise<void> {
    type Review = { status: { resourceRules: { verbs: string[]; resources: string[] }[] } }
    const path = '/apis/authorization.k8s.io/v1/selfsubjectrulesreviews'

    await waitUntil(`the account may ${verbs}`, async () => {
      const { status } = await this.#admin.ask<Review>('POST', path, {
        token,
        body: { spec: { namespace: this.name } },
      })
      return status.resourceRules.some((rule) => rule.resources.includes('leases') && `${rule.verbs}` === `${verbs}`)
    })
  }
}
