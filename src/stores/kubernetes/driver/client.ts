// The part of the Kubernetes API that the store uses. CoordinationV1Api of @kubernetes/client-node fits these types.

/** The metadata of a Lease. Other fields are written back unchanged. */
export interface KubernetesMetadata {
  name?: string
  namespace?: string
  uid?: string
  resourceVersion?: string
  /** A string, or the Date into which a client parses it. */
  creationTimestamp?: unknown
  annotations?: { [name: string]: string }
  managedFields?: unknown
}

/** The spec of a Lease. Times are strings with microseconds, or the Dates into which a client parses them. */
export interface KubernetesLeaseSpec {
  holderIdentity?: string
  leaseDurationSeconds?: number
  leaseTransitions?: number
  acquireTime?: unknown
  renewTime?: unknown
}

/** A Lease of coordination.k8s.io/v1. */
export interface KubernetesLease {
  apiVersion?: string
  kind?: string
  metadata?: KubernetesMetadata
  spec?: KubernetesLeaseSpec
}

/** A page of Leases. */
export interface KubernetesLeaseList {
  metadata?: { _continue?: string }
  items: KubernetesLease[]
}

/** The parameters of every call. A client that cannot abort requests may ignore `signal`. */
export interface KubernetesCall {
  namespace: string
  signal?: AbortSignal
}

/** The calls on Leases that the store makes. */
export interface KubernetesLeases {
  readNamespacedLease(at: KubernetesCall & { name: string }): Promise<KubernetesLease>
  /** The same read, with the headers of the response. */
  readNamespacedLeaseWithHttpInfo?(at: KubernetesCall & { name: string }): Promise<{ readonly headers?: unknown }>
  createNamespacedLease(what: KubernetesCall & { body: KubernetesLease }): Promise<KubernetesLease>
  replaceNamespacedLease(what: KubernetesCall & { name: string; body: KubernetesLease }): Promise<KubernetesLease>
  listNamespacedLease(what: KubernetesCall & { limit?: number; _continue?: string }): Promise<KubernetesLeaseList>
  /** The API server's time in its latest response, in ms since 1970. */
  readonly serverTimeMs?: number | undefined
}

/** A source of change events, such as `new Watch(kubeConfig)` of @kubernetes/client-node. */
export interface KubernetesWatch {
  watch(
    path: string,
    query: Record<string, string | number | boolean | undefined>,
    callback: (type: string, object: KubernetesLease) => void,
    done: (error: unknown) => void,
  ): Promise<{ abort(): void }>
}
