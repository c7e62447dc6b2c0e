// Runs the conformance suite with keys that share an etcd lease (the server's own TTL object), as the automatically
// renewed keys of a client do.
import { type EtcdStore, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'
import { defineConformanceTests } from '../conformance.js'

function withSharedEtcdLeases(store: EtcdStore): EtcdStore {
  return {
    ...store,
    acquire: (request, call) => store.acquire({ ...request, shares: true }, call),
    renew: (leases, call) =>
      store.renew(
        leases.map((lease) => ({ ...lease, shares: true })),
        call,
      ),
  }
}

defineConformanceTests(
  'etcd, shared leases',
  () => EtcdServer.start(),
  ({ url }) => [url],
  (options) => withSharedEtcdLeases(etcdStore(options)),
  // In the excluded case, the holder and its rival use one store. They share an etcd lease, so the rival's acquire may
  // extend the holder's key. shared-leases.test.ts checks the remaining time with a rival in another process.
  extendedConformance.filter(({ id }) => id !== 'G13-remaining-is-an-upper-bound'),
)
