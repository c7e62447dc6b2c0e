// The etcd store under the whole suite on three servers that vote. Only the topology is new, so it runs in the soak.
import { describe } from 'vitest'
import { EtcdCluster } from '../../../servers/etcd.js'
import { defineConformanceTests } from '../conformance.js'

describe.runIf(process.env.HOLDFAST_SOAK === '1')('in the soak', () => {
  defineConformanceTests(
    'etcd, three members',
    () => EtcdCluster.start(),
    ({ urls }) => urls,
  )
})
