// All open connections of a store go silent, many of them idle, while new ones work. Each client has the options of the
// first example on its store's page. test/everyday/ stages this event for all features, with fewer connections.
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
type Open = (defer: Defer) => Promise<[LeaseStore, ServerProxy]>

async function addressOf(server: { port: number; stop(): Promise<void> }, defer: Defer): Promise<ServerProxy> {
  const address = await ServerProxy.start(server)
  defer(() => Promise.all([address.stop(), server.stop()]))
  return address
}

const STORES: Record<string, Open> = {
  async etcd(defer) {
    const address = await addressOf(await EtcdServer.start(), defer)
    return [etcdStore({ endpoints: [`http://127.0.0.1:${address.port}`] }), address]
  },
  async nats(defer) {
    const address = await addressOf(await NatsServer.start(), defer)
    const connection = await connect({
      ...readDocumentedOptions('nats', 'connect'),
      servers: `127.0.0.1:${address.port}`,
    })
    defer(() => connection.close())
    return [natsStore(await new Kvm(connection).create('leases')), address]
  },
  async kubernetes(defer) {
    const server = await KubernetesServer.start()
    const address = await addressOf(server, defer)
    const { api, remove } = mountServiceAccount(server, await server.namespace(), { port: address.port })
    defer(remove)
    return [kubernetesStore(api, { namespace: api.namespace }), address]
  },
  async mongodb(defer) {
    const address = await addressOf(await MongodbServer.startStandalone(), defer)
    const url = `mongodb://127.0.0.1:${address.port}/app`
    const client = new MongoClient(url, readDocumentedOptions('mongodb', 'connect'))
    defer(() => client.close())
    return [mongodbStore(client.db()), address]
  },
}

it.runIf(SOAK).for(Object.entries(STORES))(
  'on %s, a lease with the default TTL outlives silent connections, and new locks work',
  { concurrent: true, timeout: 240_000 },
  async ([, open], { onTestFinished }) => {
    const [store, address] = await open((cleanUp) => onTestFinished(async () => void (await cleanUp())))
    const leases = createLeases({ store, onEvent() {} })
    onTestFinished(() => leases.close())
    const lease = await leases.acquire('kept', { waitMs: 60_000 })
    await Promise.all(Array.from({ length: 30 }, (_, n) => leases.inspect(`key-${n}`)))
    address.silence()
    const expiryMs = performance.now() + 30_000
    await waitUntil('the end of the TTL', () => performance.now() > expiryMs, 60_000)
    expect(lease.held).toBe(true)
    await lease.release()
    expect(await leases.hold('new', { waitMs: 60_000 }, () => 'done')).toBe('done')
  },
)
