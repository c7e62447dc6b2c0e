// `holdfast/kubernetes`: leases as Lease objects of Kubernetes.
export type {
  KubernetesCall,
  KubernetesLease,
  KubernetesLeaseList,
  KubernetesLeaseSpec,
  KubernetesLeases,
  KubernetesMetadata,
  KubernetesWatch,
} from './driver/client.js'
export { type KubernetesRoleOptions, kubernetesRole } from './leases/role.js'
export { type KubernetesStoreOptions, kubernetesCapabilities, kubernetesStore } from './leases/store.js'
