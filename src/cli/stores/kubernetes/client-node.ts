// Declares the types that the `holdfast` command needs from @kubernetes/client-node. With these declarations, the
// command compiles even if that package is not installed.
import type { KubernetesLeases, KubernetesWatch } from '../../../stores/kubernetes/index.js'

/** The response to a SelfSubjectAccessReview. */
export interface AccessReview {
  readonly status?: { readonly allowed?: boolean }
}

export interface KubernetesClient {
  readonly KubeConfig: new () => Config
  readonly CoordinationV1Api: Api<KubernetesLeases>
  readonly AuthorizationV1Api: Api<{ createSelfSubjectAccessReview(what: { body: object }): Promise<AccessReview> }>
  readonly VersionApi: Api<{ getCode(): Promise<{ gitVersion: string }> }>
  readonly Watch: new (config: Config) => KubernetesWatch
}

interface Api<Calls> {
  readonly prototype: Calls
}

interface Config {
  loadFromDefault(): void
  loadFromFile(file: string): void
  getContexts(): readonly { readonly name: string }[]
  getCurrentContext(): string
  setCurrentContext(name: string): void
  getContextObject(name: string): { readonly namespace?: string } | null
  getCurrentCluster(): { readonly server: string } | null
  makeApiClient<Calls>(api: Api<Calls>): Calls
}
