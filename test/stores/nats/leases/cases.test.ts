// @module-tag soak/mutants
// Common faults of locks on NATS. Each test shows that Holdfast handles the fault, and, as a negative control, that a
// naive elector does not.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases, type LeaseEvent, type Leases } from '../../../../src/index.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { SOAK } from '../../../runner/soak.js'
import { NatsServer } from '../../../servers/nats.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'
import { createNaiveElector } from './naive.js'

const TTL_MS = 60_000
const CALL_TIMEOUT_MS = 2_500
/** For a naive elector whose calls the test lets time out. */
const NAIVE_TIMEOUT_MS = 3_000

let fixture: NatsFixture
let bucketCount = 0
const clients: Leases[] = []
beforeAll(async () => {
  fixture = await NatsFixture.start()
})
afterAll(async () => {
  await Promise.all(clients.map((client) => client.close({ drainMs: 0 }).catch(() => {})))
  await fixture?.close()
})

const uniqueBucketName = () => `case${++bucketCount}`

function createClient(store: Parameters<typeof createLeases>[0]['store'], options: object = {}) {
  const events: LeaseEvent[] = []
  const onEvent = (event: LeaseEvent) => void events.push(event)
  const leases = createLeases({ store, ttlMs: TTL_MS, callTimeoutMs: CALL_TIMEOUT_MS, onEvent, ...options })
  clients.push(leases)
  const countEvents = (type: LeaseEvent['type']) => events.filter((event) => event.type === type).length
  return { leases, countEvents }
}

describe.concurrent('network faults', () => {
  it('after an acquire whose response is lost, the next client acquires long before the TTL has passed', async () => {
    const bucketName = uniqueBucketName()
    const naiveBucketName = uniqueBucketName()
    const proxy = await fixture.startProxy()
    const proxiedClient = createClient(await fixture.createStore(bucketName, proxy.port)).leases
    const directStore = await fixture.createStore(bucketName)
    const naive = createNaiveElector(await fixture.createBucket(naiveBucketName, {}, proxy.port), 'a', NAIVE_TIMEOUT_MS)
    // The store now knows the key's record, so its next acquire writes without reading first.
    await (await proxiedClient.acquire('k', { callTimeoutMs: 20_000 })).release()

    // Both writes are applied, but neither client gets a response.
    proxy.swallowReplies()
    const acquireError = proxiedClient.acquire('k', { waitMs: 0 }).catch((error) => error)
    const naiveAttempt = SOAK && naive.tryAcquireOrRenew()
    const directNaiveBucket = await fixture.createBucket(naiveBucketName)
    await waitUntil('the grant', async () => (await directStore.inspect('k'))?.state === 'held')
    if (SOAK) await waitUntil("the naive elector's write", () => directNaiveBucket.get('k'))
    expect(await acquireError).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    if (SOAK) expect(await naiveAttempt).toBe(false)

    // Once it has reconnected, the first client withdraws its claim.
    proxy.heal()
    proxy.cut()
    const nextLease = await createClient(directStore).leases.acquire('k', { waitMs: 0.6 * TTL_MS })
    expect(nextLease.held).toBe(true)
    await nextLease.release()

    // The naive elector holds the key without knowing it, and blocks all clients forever.
    if (SOAK) {
      expect(await naive.tryAcquireOrRenew()).toBe(false)
      expect(await createNaiveElector(directNaiveBucket, 'b', TTL_MS).tryAcquireOrRenew()).toBe(false)
      expect((await directNaiveBucket.get('k'))?.string()).toBe('a')
    }
  })

  it('renewals that take longer than their interval never overlap, fail or lose the lease', async () => {
    const proxy = await fixture.startProxy()
    const { kv, counts } = countRequests(await fixture.createBucket(uniqueBucketName(), {}, proxy.port))
    const { leases, countEvents } = createClient(natsStore(kv), { renewEveryMs: 100, callTimeoutMs: 30_000 })
    const lease = await leases.acquire('k')
    const naive = createNaiveElector(await fixture.createBucket(uniqueBucketName()), 'naive', TTL_MS)
    if (SOAK) await naive.tryAcquireOrRenew()

    // The proxy delays each response by 350 ms, so further renewals become due while one is still in flight.
    proxy.slow(350, 'toClient')
    await Promise.all([lease.renew(), lease.renew()])
    await waitUntil('five renewals', () => countEvents('renewed') >= 5)
    proxy.heal()

    expect(countEvents('lost')).toBe(0)
    expect(countEvents('renewal-failed')).toBe(0)
    expect(counts.maxConcurrentWrites).toBe(1)
    expect(lease.held).toBe(true)
    await lease.release()

    // The naive elector starts a renewal before the last one has finished, and loses the conflict with itself.
    if (SOAK) {
      await Promise.all([naive.tryAcquireOrRenew(), naive.tryAcquireOrRenew()])
      expect(naive.losses).toBe(1)
    }
  })

  it('a lease survives a short outage and a lost response to a renewal', async () => {
    const proxy = await fixture.startProxy()
    const store = await fixture.createStore(uniqueBucketName(), proxy.port)
    const { leases, countEvents } = createClient(store, { renewEveryMs: 500 })
    const lease = await leases.acquire('k')

    const naiveBucketName = uniqueBucketName()
    const proxiedNaiveBucket = await fixture.createBucket(naiveBucketName, {}, proxy.port)
    const naive = createNaiveElector(proxiedNaiveBucket, 'naive', NAIVE_TIMEOUT_MS)
    const directNaiveBucket = await fixture.createBucket(naiveBucketName)
    if (SOAK) await waitUntil('the naive elector to lead', () => naive.tryAcquireOrRenew())

    for (const startFault of [() => proxy.hang(), () => proxy.refuse(), () => proxy.swallowReplies()]) {
      const failuresBefore = countEvents('renewal-failed')
      startFault()
      proxy.cut()
      await waitUntil('a failed renewal', () => countEvents('renewal-failed') > failuresBefore)
      if (naive.isLeader) await naive.tryAcquireOrRenew()

      proxy.cut()
      proxy.heal()
      const renewalsBefore = countEvents('renewed')
      await waitUntil('the next renewal', () => countEvents('renewed') > renewalsBefore)
    }

    expect(lease.held).toBe(true)
    expect(countEvents('lost')).toBe(0)
    await lease.release()

    // The naive elector stepped down at its first error, and cannot lead again although the key still names it.
    if (SOAK) {
      expect(naive.isLeader).toBe(false)
      expect(naive.losses).toBe(1)
      expect(await naive.tryAcquireOrRenew()).toBe(false)
      expect((await directNaiveBucket.get('k'))?.string()).toBe('naive')
    }
  })
})

it('while JetStream is disabled, waiters back off and fail with STORE_ERROR, and a held lease survives', async () => {
  const server = await NatsServer.start()
  const configPath = join(server.folder, 'nats.conf')
  const originalConfig = readFileSync(configPath, 'utf8')
  const options = { reconnectTimeWait: 100, maxReconnectAttempts: -1 }
  const connection = await connect({ servers: server.url, ...options })
  const restartWithConfig = async (config: string) => {
    await server.kill()
    writeFileSync(configPath, config)
    await server.startProcess()
    await waitUntil('the client to reconnect', () =>
      connection.flush().then(
        () => true,
        () => false,
      ),
    )
  }

  try {
    const bucket = await new Kvm(connection).create('leases', { replicas: 1 })
    const { kv, counts } = countRequests(bucket)
    const holder = createClient(natsStore(bucket), { renewEveryMs: 500 })
    const lease = await holder.leases.acquire('held')
    const store = natsStore(kv)
    await store.inspect('k') // A store checks the bucket's settings at its first call.
    const naive = createNaiveElector(bucket, 'naive', TTL_MS)

    await restartWithConfig(originalConfig.replace(/^jetstream.*$/m, ''))
    const requestsBefore = counts.reads + counts.writes
    const waits = Array.from({ length: 5 }, (_, i) =>
      createClient(store, { callTimeoutMs: 5_000 })
        .leases.acquire(`k${i}`, { waitMs: 3_000 })
        .catch((error) => error),
    )

    for (const error of await Promise.all(waits)) expect(error).toMatchObject({ code: 'STORE_ERROR' })
    const requestsPerWaiter = (counts.reads + counts.writes - requestsBefore) / waits.length
    expect(requestsPerWaiter).toBeLessThan(40)
    await expect(store.acquire({ key: 'not seen', claim: 'c', holder: 'h', ttlMs: TTL_MS })).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/JetStream is not responding.*the bucket still exists/),
    })

    // The naive elector has no backoff, and returns the same result as if another client held the key.
    if (SOAK) {
      const naiveResults: boolean[] = []
      for (let attempt = 0; attempt < 50; attempt++) naiveResults.push(await naive.tryAcquireOrRenew())
      expect(naiveResults).toEqual(naiveResults.map(() => false))
    }

    await restartWithConfig(originalConfig)
    const renewalsBefore = holder.countEvents('renewed')
    await waitUntil('the next renewal', () => holder.countEvents('renewed') > renewalsBefore)
    expect(lease.held).toBe(true)
    expect(holder.countEvents('lost')).toBe(0)
    await lease.release()
  } finally {
    await Promise.all(clients.splice(0).map((client) => client.close({ drainMs: 0 }).catch(() => {})))
    await connection.close()
    await server.stop()
  }
})

it('a missing permission or a closed connection ends an unlimited wait with a permanent error', async () => {
  // A write to a bucket is a publish to a subject under `$KV`.
  const server = await NatsServer.start(`authorization { users: [
    { user: all, password: p },
    { user: reader, password: p, permissions: { publish: { deny: ["$KV.>"] } } }
  ] }`)
  const connectAs = (user: string) => connect({ servers: server.url, user, pass: 'p' })
  const adminConnection = await connectAs('all')
  const readerConnection = await connectAs('reader')

  try {
    await new Kvm(adminConnection).create('leases', { replicas: 1 })
    const bucket = await new Kvm(readerConnection).open('leases')
    const { leases } = createClient(natsStore(bucket), { callTimeoutMs: 5_000 })

    await expect(leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      permanent: true,
      message: expect.stringMatching(/allow the user to publish/),
    })

    // The naive elector stays a follower forever, and reports nothing.
    if (SOAK) {
      const naive = createNaiveElector(bucket, 'naive', TTL_MS)
      for (let attempt = 0; attempt < 5; attempt++) expect(await naive.tryAcquireOrRenew()).toBe(false)
    }

    await readerConnection.close()
    await expect(leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY })).rejects.toMatchObject({ permanent: true })
    await leases.close({ drainMs: 0 }).catch(() => {})
  } finally {
    await adminConnection.close()
    await readerConnection.close()
    await server.stop()
  }
})
