// The etcd store under the whole suite on three servers that vote.

import { EtcdCluster } from '../../../servers/etcd.js'
import { etcdConformance } from '../conformance.js'

etcdConformance(
  'etcd, three members',
  () => EtcdCluster.start(),
  ({ urls }) => urls,
)
