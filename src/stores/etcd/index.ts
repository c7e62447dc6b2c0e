// `holdfast/etcd`: leases in etcd, and a fence for the application's data there.
export type { AdmitOptions } from '../../fence/fence.js'
export type { EtcdConnection, EtcdFetch } from './driver/client.js'
export {
  type EtcdFence,
  type EtcdFenceOptions,
  type EtcdTransaction,
  type EtcdTransactionAnswer,
  etcdFence,
} from './fence/fence.js'
export { type EtcdStore, type EtcdStoreOptions, etcdCapabilities, etcdStore } from './leases/store.js'
