// @module-tag soak/topologies
// A store must recover when all of its connections become half-open, many of them idle, while new connections work. A
// proxy causes this by dropping their data. Each client has the options of the first example on its store's page.
// test/everyday/ stages the same event for all features, with fewer connections.
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { MongoClient } from 'mongodb'
import { expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../src/index.js'
import { etcdStore } from '../../src/stores/etcd/index.js'
import { kubernetesStore } from '../../src/stores/kubernetes/index.js'
import { mongodbStore } from '../../src/stores/mongodb/index.js'
import { natsStore } from '../../src/stores/nats/index.js'
import { SOAK } from '../runner/soak.js'
import { ServerProxy } from '../servers/address.js'
import { EtcdServer } from '../servers/etcd.js'
import { KubernetesServer } from '../servers/kubernetes.js'
import { MongodbServer } from '../servers/mongodb.js'
import { NatsServer } from '../servers/nats.js'
import { waitUntil } from '../servers/waiting.js'
import { mountServiceAccount } from './kubernetes/harness.js'
import { readDocumentedOptions } from './page-options.js'

type Defer = (cleanUp: () => unknown) => void
type OpenStore = (defer: Defer) => Promise<[LeaseStore, ServerProxy]>

async function startProxy(server: { port: number; stop(): Promise<void> }, defer: Defer): Promise<ServerProxy> {
  const proxy = await ServerProxy.start(server)
  defer(() => Promise.all([proxy.stop(), server.stop()]))
  return proxy
}

const STORES: Record<string, OpenStore> = {
  async etcd(defer) {
    const proxy = await startProxy(await EtcdServer.start(), defer)
    return [etcdStore({ endpoints: [`http://127.0.0.1:${proxy.port}`] }), proxy]
  },
  async nats(defer) {
    const proxy = await startProxy(await NatsServer.start(), defer)
    const connection = await connect({
      ...readDocumentedOptions('nats', 'connect'),
      servers: `127.0.0.1:${proxy.port}`,
    })
    defer(() => connection.close())
    return [natsStore(await new Kvm(connection).create('leases')), proxy]
  },
  async kubernetes(defer) {
    const server = await KubernetesServer.start()
    const proxy = await startProxy(server, defer)
    const { api, remove } = mountServiceAccount(server, await server.namespace(), { port: proxy.port })
    defer(remove)
    return [kubernetesStore(api, { namespace: api.namespace }), proxy]
  },
  async mongodb(defer) {
    const proxy = await startProxy(await MongodbServer.startStandalone(), defer)
    const url = `mongodb://127.0.0.1:${proxy.port}/app`
    const client = new MongoClient(url, readDocumentedOptions('mongodb', 'connect'))
    defer(() => client.close())
    return [mongodbStore(client.db()), proxy]
  },
}

it.runIf(SOAK).for(Object.entries(STORES))(
  'on %s, a lease with the default TTL stays held when all connections become half-open, and new locks work',
  { concurrent: true, timeout: 240_000 },
  async ([, openStore], { onTestFinished }) => {
    const [store, proxy] = await openStore((cleanUp) => onTestFinished(async () => void (await cleanUp())))
    const leases = createLeases({ store })
    onTestFinished(() => leases.close())
    const lease = await leases.acquire('kept', { waitMs: 60_000 })
    // Concurrent requests make the client open many connections, which are idle afterwards.
    await Promise.all(Array.from({ length: 30 }, (_, i) => leases.inspect(`key-${i}`)))

    proxy.silence()
    const expiryMs = performance.now() + 30_000 // the default TTL
    await waitUntil('the end of the TTL', () => performance.now() > expiryMs, 60_000)

    expect(lease.held).toBe(true)
    await lease.release()
    expect(await leases.hold('new', { waitMs: 60_000 }, () => 'done')).toBe('done')
  },
)
