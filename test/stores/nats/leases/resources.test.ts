// The resources that NATS holds for a long-running process. Each watch and each listing needs a consumer.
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

async function open(name: string, { user = 'app', port = server.port } = {}) {
  const connection = await connect({ servers: `127.0.0.1:${port}`, user, pass: 'p' })
  onTestFinished(() => connection.close())
  // No request times out within a test.
  const bucket = await new Kvm(jetstream(connection, { timeout: 600_000 })).create(name)
  const consumers = async () => (await bucket.status()).streamInfo.state.consumer_count
  return { connection, bucket, consumers, store: natsStore(bucket) }
}

const held = { key: 'k', claim: 'a', holder: 'h', ttlMs: 600_000 }

async function keysIn(store: LeaseStore, prefix = ''): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of store.list({ prefix })) keys.push(key)
  return keys
}

it('after many keys and waits, NATS holds few consumers and subscriptions', async () => {
  const { consumers } = await open('workload')
  await expectBoundedResources({
    createStore: async () => (await open('workload')).store,
    async countResources() {
      const connections = (await readMonitoringEndpoint(server.httpPort, 'connz'))?.connections as {
        subscriptions: number
      }[]
      return {
        consumers: await consumers(),
        subscriptions: connections.reduce((sum, one) => sum + one.subscriptions, 0),
      }
    },
  })
})

it.each(['closed', 'failed'])('a watch deletes its consumer when it has %s', async (how) => {
  const { bucket, store, consumers } = await open(how)
  await store.acquire(held)
  const watch = store.watch?.('k', { claim: 'b', signal: new AbortController().signal })
  const ended = Promise.allSettled([watch?.[Symbol.asyncIterator]().next()])
  await expect.poll(consumers).toBe(1)
  await (how === 'closed' ? store.close() : bucket.put('k', 'a foreign value'))
  await ended
  await expect.poll(consumers).toBe(0)
})

it('a listing ends although the deletion of its consumer gets no response', async () => {
  const address = await ServerProxy.start(server)
  onTestFinished(() => address.stop())
  const { store, consumers } = await open('stalled', { port: address.port })
  await store.acquire(held)
  const stalled = address.stallAt(/CONSUMER\.DELETE/)
  // No key matches, so the listing sends no further request on the stalled connection.
  expect(await keysIn(store, 'other')).toEqual([])
  const deletion = await stalled
  deletion.resume()
  await expect.poll(consumers).toBe(0)
})

// In the next two tests, an unhandled rejection of the deletion would fail the run.
it('a user who may not delete consumers can wait and list', async () => {
  const { store, consumers } = await open('limited', { user: 'limited' })
  await store.acquire(held)
  const leases = createLeases({ store, ttlMs: 600_000 })
  const waiting = leases.acquire('k', { waitMs: 600_000 })
  await expect.poll(consumers).toBe(1)
  await store.release({ ...held, token: 1 })
  const lease = await waiting
  expect(await keysIn(store)).toEqual(['k'])
  await lease.release()
  expect(await consumers()).toBe(2)
  await leases.close()
})

it('closing the connection during a wait rejects only that wait', async () => {
  const { connection, store, consumers } = await open('disconnected')
  await store.acquire(held)
  const leases = createLeases({ store, onEvent() {} })
  const waiting = leases.acquire('k', { waitMs: 600_000, retry: () => 100 }).catch((error) => error)
  await expect.poll(consumers).toBe(1)
  await connection.close()
  expect(await waiting).toMatchObject({ code: 'STORE_ERROR', permanent: true })
  await leases.close()
})
