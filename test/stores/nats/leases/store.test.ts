// The specifics of the NATS store: unsafe buckets, key names, foreign values, tokens and error messages.
import { Kvm } from '@nats-io/kv'
import fc from 'fast-check'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { createLeases } from '../../../../src/index.js'
import { whyUnsafe } from '../../../../src/stores/nats/driver/bucket.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { fromBucketKey, toBucketKey } from '../../../../src/stores/nats/leases/names.js'
import { NatsServer } from '../../../servers/nats.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'

const DAY_MS = 86_400_000

const makeRequest = (key: string, claim = systemRandom.claim()) => ({
  key,
  claim,
  holder: `holder ${claim}`,
  ttlMs: 30_000,
})

describe('on a server', () => {
  let fixture: NatsFixture
  beforeAll(async () => {
    fixture = await NatsFixture.start()
  })
  afterAll(() => fixture?.close())

  it.each([
    ['age', { ttl: 60_000 }, /deletes entries after 60000 ms.*: set its ttl to 0$/],
    ['memory', { storage: 'memory' }, /in memory/],
    ['small', { maxValueSize: 512 }, /512 bytes/],
  ])('a bucket with an unsafe setting is rejected from the first call on: %s', async (name, options, message) => {
    const store = natsStore(await fixture.createBucket(name, options))

    await expect(store.acquire(makeRequest('k'))).rejects.toThrow(message)
    await expect(store.acquire(makeRequest('k'))).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it("a TTL above half of the bucket's max_age is rejected before anything is written", async () => {
    const bucket = await fixture.createBucket('aged', { ttl: 2 * DAY_MS })
    const store = natsStore(bucket)
    const request = { ...makeRequest('k'), ttlMs: DAY_MS + 1 }

    await expect(store.acquire(request)).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/twice.*ttl to 0, which schedules need/),
    })
    expect(await bucket.get('k')).toBeNull()

    expect(await store.acquire({ ...request, ttlMs: DAY_MS })).toMatchObject({ is: 'granted' })
  })

  it('leases work in a bucket with a history and a long max_age', async () => {
    const store = natsStore(await fixture.createBucket('history', { history: 5, ttl: 3 * DAY_MS }))
    const request = makeRequest('k')

    const grant = await store.acquire(request)

    expect(grant).toMatchObject({ is: 'granted' })
    expect(await store.renew([request])).toEqual([{ is: 'renewed', ttlMs: 30_000 }])
    expect(await store.acquire(makeRequest('k'))).toMatchObject({ is: 'held', because: 'held' })
    expect(await store.acquire(request)).toEqual(grant)
  })

  it('keys that NATS would reject or treat as wildcards each get their own lease', async () => {
    const bucket = await fixture.createBucket('names')
    const store = natsStore(bucket)
    const keys = ['a b', 'a.b', 'a.*', 'a.>', '>', '.a', 'a.', '{', 'é', '😀', 'a\nb', 'user:42']

    for (const key of keys) expect(await store.acquire(makeRequest(key))).toMatchObject({ is: 'granted' })
    for (const key of keys) expect(await store.inspect(key)).toMatchObject({ key, state: 'held' })

    // As a negative control, the bucket rejects these keys if they are not escaped.
    for (const key of ['a b', 'a.>', '>', '.a', 'a.', '😀']) await expect(bucket.put(key, 'as it is')).rejects.toThrow()
  })

  it('a key counts as missing if the client throws "no message found" instead of returning null', async () => {
    const { kv } = countRequests(await fixture.createBucket('missing'))
    const get = () => Promise.reject(Object.assign(new Error('no message found'), { code: 10_037 }))

    expect(await natsStore({ ...kv, get }).inspect('k')).toBeNull()
  })

  it('a stored token above 2^53 - 1 is rejected', async () => {
    const { kv } = countRequests(await fixture.createBucket('huge'))
    const store = natsStore(kv)
    await store.acquire(makeRequest('k'))

    const record = JSON.parse(new TextDecoder().decode((await kv.get('k'))?.value))
    await kv.put('k', new TextEncoder().encode(JSON.stringify({ ...record, token: 2 ** 53 })))

    await expect(store.inspect('k')).rejects.toThrow('exceeds 2^53 - 1')
  })

  it('a value that Holdfast did not write causes a permanent error, and is not overwritten', async () => {
    const bucket = await fixture.createBucket('foreign')
    await bucket.put('k', 'something else')
    const store = natsStore(bucket)
    await expect(store.acquire(makeRequest('k'))).rejects.toThrow(/did not write/)

    await bucket.put('json', '{"claim":"","token":0}')
    await expect(store.acquire(makeRequest('json'))).rejects.toThrow(/did not write/)

    // Waiting cannot fix this error, so even an unlimited wait fails.
    const leases = createLeases({ store, closeStore: false })
    const waiting = leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY })
    await expect(waiting).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none', permanent: true })
    await leases.close()

    expect((await bucket.get('k'))?.string()).toBe('something else')
  })

  it('5,000 concurrent acquires of free keys all succeed', async () => {
    const leases = createLeases({ store: natsStore(await fixture.createBucket('many')) })

    const acquired = await Promise.all(Array.from({ length: 5_000 }, (_, i) => leases.acquire(`k${i}`)))

    expect(acquired.every((lease) => lease.held)).toBe(true)
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it('another process can replace a ten-year lease, and a stale replacement is rejected', async () => {
    const firstStore = await fixture.createStore('years')
    const secondStore = await fixture.createStore('years')
    const request = (claim: string) => ({ key: 'k', claim, holder: 'h', ttlMs: 3_650 * DAY_MS, meta: claim })
    await firstStore.acquire(request('a'))

    expect(await secondStore.acquire({ ...request('b'), replaces: 'a' })).toMatchObject({ is: 'granted' })
    expect(await firstStore.acquire({ ...request('c'), replaces: 'a' })).toMatchObject({ is: 'held' })

    expect(await firstStore.inspect('k')).toMatchObject({ state: 'held', meta: 'b', ttlMs: request('b').ttlMs })
  })

  it('a call on a closed connection fails with the outcome none, and says to close the store first', async () => {
    const connection = await fixture.connect()
    const store = natsStore(await new Kvm(connection).create('closed'))
    await store.acquire(makeRequest('before'))

    await connection.close()

    await expect(store.acquire(makeRequest('k'))).rejects.toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/close the store before the connection/),
    })
  })

  it('a token is the revision of the granting write, and keeps rising after the key is pruned', async () => {
    const bucket = await fixture.createBucket('tokens')
    const store = natsStore(bucket)
    const request = makeRequest('k')

    const firstGrant = await store.acquire(request)
    expect((await bucket.get('k'))?.revision).toBe(firstGrant.token)

    await store.renew([request])
    expect((await store.inspect('k'))?.token).toBe(firstGrant.token)

    await store.release({ ...request, token: 1 })
    expect(await store.prune()).toBe(1)
    expect(await store.inspect('k')).toBeNull()

    const secondGrant = await store.acquire(makeRequest('k'))
    expect(secondGrant.token).toBeGreaterThan(firstGrant.token)
  })

  it('a stale cached record does not fail the renewal of a lease that was granted elsewhere (G3)', async () => {
    const bucket = await fixture.createBucket('passed')
    const staleStore = natsStore(bucket)
    const otherStore = natsStore(bucket)
    const firstRequest = makeRequest('k')
    await staleStore.acquire(firstRequest)
    await staleStore.release({ ...firstRequest, token: 1 }) // This store now has the key cached as free.

    const secondRequest = makeRequest('k')
    await otherStore.acquire(secondRequest)

    expect(await staleStore.renew([secondRequest])).toEqual([{ is: 'renewed', ttlMs: 30_000 }])
  })

  it('a write whose response is lost is read back in the same call', async () => {
    const bucket = await fixture.createBucket('readback')
    let writeCount = 0
    const store = natsStore({
      get: (key) => bucket.get(key),
      async put(key, data, options) {
        const revision = await bucket.put(key, data, options)
        if (writeCount++ === 0) throw Object.assign(new Error('timeout'), { name: 'TimeoutError' })
        return revision
      },
      delete: (key, options) => bucket.delete(key, options),
      keys: () => bucket.keys(),
      watch: (options) => bucket.watch(options),
      status: () => bucket.status(),
    })
    const request = makeRequest('k')

    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })

    expect(writeCount).toBeGreaterThan(0)
    expect(await natsStore(bucket).inspect('k')).toMatchObject({ claim: request.claim, changes: 1 })
  })

  it('each acquire, renewal and release costs one write, and a key is read only on its first use', async () => {
    const { kv, counts } = countRequests(await fixture.createBucket('economy'))
    const store = natsStore(kv)

    for (let round = 1; round <= 3; round++) {
      const request = makeRequest('k')
      await store.acquire(request)
      await store.release({ ...request, token: 1 })
      expect(counts).toMatchObject({ reads: 1, writes: 2 * round })
    }

    const request = makeRequest('k')
    await store.acquire(request)
    for (let i = 0; i < 5; i++) await store.renew([request])
    await store.release({ ...request, token: 1 })
    expect(counts).toMatchObject({ reads: 1, writes: 13 }) // 6 before, an acquire, 5 renewals and a release

    const leases = createLeases({ store, callTimeoutMs: 10_000 }) // A timeout would add a request.
    for (let round = 0; round < 3; round++) await (await leases.acquire('k')).release()
    expect(counts).toMatchObject({ reads: 1, writes: 19 }) // 13 before, 3 acquires and 3 releases
    await leases.close()
  })
})

it.each([
  [{ discard: 'old', max_bytes: 1_000_000 }, /discards its oldest entries/],
  [{ discard: 'old', max_msgs: 1_000 }, /discards its oldest entries/],
  [{ discard: 'new', max_bytes: 1_000_000 }, undefined],
  [{ discard: 'old', max_bytes: -1, max_msgs: -1 }, undefined],
])('a bucket is rejected only if it has a size limit and discards old entries: %j', (settings, expectedReason) => {
  const config = { storage: 'file', num_replicas: 1, ...settings }

  const reason = whyUnsafe({ bucket: 'full', streamInfo: { config } })

  if (expectedReason === undefined) expect(reason).toBeUndefined()
  else expect(reason).toMatch(expectedReason)
})

it('a bucket that mirrors another is rejected', () => {
  const config = { mirror: { name: 'KV_other' }, storage: 'file', num_replicas: 1 }
  expect(whyUnsafe({ bucket: 'copy', streamInfo: { config } })).toMatch(/is a mirror/)
})

it('natsStore throws for an argument that is not a bucket', () => {
  for (const notABucket of [undefined, null, {}, 'leases', { get() {} }])
    expect(() => natsStore(notABucket as never)).toThrow(/must be a bucket of @nats-io\/kv/)
})

it('every lease key maps to a valid and distinct bucket key, and back', () => {
  const arbitraryKey = fc
    .string({ unit: 'grapheme', minLength: 1, maxLength: 60, size: 'max' })
    .filter((text) => !/\p{Surrogate}/u.test(text))

  fc.assert(
    fc.property(arbitraryKey, arbitraryKey, (key, otherKey) => {
      const bucketKey = toBucketKey(key)
      expect(bucketKey).toMatch(/^[-/=\w]+$/)
      expect(fromBucketKey(bucketKey)).toBe(key)
      if (key !== otherKey) expect(toBucketKey(otherKey)).not.toBe(bucketKey)
    }),
  )

  expect(fromBucketKey('=61')).toBeUndefined() // the letter "a", which is never escaped
  expect(fromBucketKey(toBucketKey('\uFEFFkey'))).toBe('\uFEFFkey') // Decoders drop a byte order mark by default.
  expect(fromBucketKey('=FF')).toBeUndefined() // not valid UTF-8
})

it('a user who may not watch gets an event that names the permissions, and acquires by polling', async () => {
  // A watch needs to create a consumer.
  const users = `authorization { users: [
    { user: all, password: p },
    { user: restricted, password: p, permissions: { publish: { deny: ["$JS.API.CONSUMER.>"] } } }
  ] }`
  const server = await NatsServer.start(users)
  const { connect } = await import('@nats-io/transport-node')
  const connectAs = (user: string) => connect({ servers: server.url, user, pass: 'p' })
  const adminConnection = await connectAs('all')
  const restrictedConnection = await connectAs('restricted')

  try {
    const holderStore = natsStore(await new Kvm(adminConnection).create('leases', { replicas: 1 }))
    const holderRequest = makeRequest('k')
    await holderStore.acquire(holderRequest)
    const watchErrors: unknown[] = []
    const leases = createLeases({
      store: natsStore(await new Kvm(restrictedConnection).open('leases')),
      onEvent: (event) => event.type === 'watch-failed' && watchErrors.push(event.cause),
    })

    const waiting = leases.acquire('k', { waitMs: 60_000 })
    await waitUntil('a watch-failed event', () => watchErrors.length > 0)
    expect(watchErrors[0]).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/^a watch in NATS failed: .*allow the user to publish/),
    })

    await holderStore.release({ ...holderRequest, token: 1 })
    await (await waiting).release()
    await leases.close()
  } finally {
    await adminConnection.close()
    await restrictedConnection.close()
    await server.stop()
  }
})

it('a user who may not write gets a permanent error that names the permissions, with the outcome none', async () => {
  const users = `authorization { users: [
    { user: all, password: p },
    { user: reader, password: p, permissions: { publish: { deny: ["$KV.>"] } } }
  ] }`
  const server = await NatsServer.start(users)
  const { connect } = await import('@nats-io/transport-node')
  const connectAs = (user: string) => connect({ servers: server.url, user, pass: 'p' })
  const adminConnection = await connectAs('all')
  const readerConnection = await connectAs('reader')

  try {
    await new Kvm(adminConnection).create('leases', { replicas: 1 })
    const store = natsStore(await new Kvm(readerConnection).open('leases'))

    await expect(store.acquire(makeRequest('k'))).rejects.toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      permanent: true,
      message: expect.stringMatching(/allow the user to publish/),
    })
  } finally {
    await adminConnection.close()
    await readerConnection.close()
    await server.stop()
  }
})
