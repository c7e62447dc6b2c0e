// The etcd store under the whole suite on one server.

import { EtcdServer } from '../../../servers/etcd.js'
import { defineConformanceTests } from '../conformance.js'

defineConformanceTests(
  'etcd',
  () => EtcdServer.start(),
  ({ url }) => [url],
)
