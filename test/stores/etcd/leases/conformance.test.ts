// Runs the conformance suite on a single etcd server.
import { EtcdServer } from '../../../servers/etcd.js'
import { defineConformanceTests } from '../conformance.js'

defineConformanceTests(
  'etcd',
  () => EtcdServer.start(),
  ({ url }) => [url],
)
