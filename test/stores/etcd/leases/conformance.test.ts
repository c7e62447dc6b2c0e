// The etcd store under the whole suite on one server.

import { EtcdServer } from '../../../servers/etcd.js'
import { etcdConformance } from '../conformance.js'

etcdConformance(
  'etcd',
  () => EtcdServer.start(),
  ({ url }) => [url],
)
