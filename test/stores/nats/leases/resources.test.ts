// Each watch and each listing needs a JetStream consumer. The store must delete them, so that a long-running process
// holds only a few resources on the server.
import { jetstream } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { createLeases, type LeaseStore } from '../../../../src/index.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { ServerProxy } from '../../../servers/address.js'
import { NatsServer, readMonitoringEndpoint } from '../../../servers/nats.js'
import { expectBoundedResources } from '../../shared/resources.js'

let server: NatsServer
beforeAll(async () => {
  server = await NatsServer.start(`authorization { users: [
    { user: app, password: p }
    { user: limited, password: p, permissions: { publish: { deny: "$JS.API.CONSUMER.DELETE.>" } } }
  ] }`)
})
afterAll(() => server?.stop())

/** Creates a bucket and a store on a new connection. The user `limited` may not delete consumers. */
async function setUp(name: string, { user = 'app', port = server.port } = {}) {
  const connection = await connect({ servers: `127.0.0.1:${port}`, user, pass: 'p' })
  onTestFinished(() => connection.close())
  // No request times out within a test.
  const bucket = await new Kvm(jetstream(connection, { timeout: 600_000 })).create(name)
  const countConsumers = async () => (await bucket.status()).streamInfo.state.consumer_count
  return { connection, bucket, countConsumers, store: natsStore(bucket) }
}

const holderRequest = { key: 'k', claim: 'a', holder: 'h', ttlMs: 600_000 }

async function listKeys(store: LeaseStore, prefix = ''): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of store.list({ prefix })) keys.push(key)
  return keys
}

it('after many keys and waits, NATS holds few consumers and subscriptions', async () => {
  const { countConsumers } = await setUp('workload')

  await expectBoundedResources({
    createStore: async () => (await setUp('workload')).store,
    async countResources() {
      const connections = (await readMonitoringEndpoint(server.httpPort, 'connz'))?.connections as {
        subscriptions: number
      }[]
      return {
        consumers: await countConsumers(),
        subscriptions: connections.reduce((sum, connection) => sum + connection.subscriptions, 0),
      }
    },
  })
})

it.each(['closed', 'failed'])('a watch deletes its consumer when it has %s', async (ending) => {
  const { bucket, store, countConsumers } = await setUp(ending)
  await store.acquire(holderRequest)
  const watch = store.watch?.('k', { claim: 'b', signal: new AbortController().signal })
  const ended = Promise.allSettled([watch?.[Symbol.asyncIterator]().next()])
  await expect.poll(countConsumers).toBe(1)

  // A value that Holdfast did not write makes the watch fail.
  await (ending === 'closed' ? store.close() : bucket.put('k', 'a foreign value'))
  await ended

  await expect.poll(countConsumers).toBe(0)
})

it('a listing ends although the deletion of its consumer gets no response', async () => {
  const proxy = await ServerProxy.start(server)
  onTestFinished(() => proxy.stop())
  const { store, countConsumers } = await setUp('stalled', { port: proxy.port })
  await store.acquire(holderRequest)
  const stalledDeletion = proxy.stallAt(/CONSUMER\.DELETE/)

  // No key matches, so the listing sends no further request on the stalled connection.
  expect(await listKeys(store, 'other')).toEqual([])

  const deletion = await stalledDeletion
  deletion.resume()
  await expect.poll(countConsumers).toBe(0)
})

// In the next two tests, an unhandled rejection of the deletion would fail the run.
it('a user who may not delete consumers can wait and list', async () => {
  const { store, countConsumers } = await setUp('limited', { user: 'limited' })
  await store.acquire(holderRequest)
  const leases = createLeases({ store, ttlMs: 600_000 })

  const waiting = leases.acquire('k', { waitMs: 600_000 })
  await expect.poll(countConsumers).toBe(1)
  await store.release({ ...holderRequest, token: 1 })
  const lease = await waiting
  expect(await listKeys(store)).toEqual(['k'])
  await lease.release()

  expect(await countConsumers()).toBe(2) // The consumers of the watch and of the listing remain.
  await leases.close()
})

it('closing the connection during a wait rejects only that wait', async () => {
  const { connection, store, countConsumers } = await setUp('disconnected')
  await store.acquire(holderRequest)
  const leases = createLeases({ store })
  const waiting = leases.acquire('k', { waitMs: 600_000, retry: () => 100 }).catch((error) => error)
  await expect.poll(countConsumers).toBe(1)

  await connection.close()

  expect(await waiting).toMatchObject({ code: 'STORE_ERROR', permanent: true })
  await leases.close()
})
