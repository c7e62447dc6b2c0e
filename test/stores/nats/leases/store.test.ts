// The specifics of the NATS store: refused buckets, key names, foreign values and error messages.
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

const ask = (key: string, claim = systemRandom.claim()) => ({ key, claim, holder: `holder ${claim}`, ttlMs: 30_000 })

describe('on a server', () => {
  let bench: NatsFixture
  beforeAll(async () => {
    bench = await NatsFixture.start()
  })
  afterAll(() => bench?.close())

  it.each([
    ['age', { ttl: 60_000 }, /deletes entries after 60000 ms.*: set its ttl to 0$/],
    ['memory', { storage: 'memory' }, /in memory/],
    ['small', { maxValueSize: 512 }, /512 bytes/],
  ])('a bucket that would break a promise is refused at the first call: %s', async (name, options, message) => {
    const store = natsStore(await bench.createBucket(name, options))
    await expect(store.acquire(ask('k'))).rejects.toThrow(message)
    await expect(store.acquire(ask('k'))).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
  })

  it('a lease longer than half of what the bucket remembers is refused before it is written', async () => {
    const bucket = await bench.createBucket('aged', { ttl: 2 * 86_400_000 })
    const store = natsStore(bucket)
    const long = { ...ask('k'), ttlMs: 86_400_001 }
    await expect(store.acquire(long)).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/twice.*ttl to 0, which schedules need/),
    })
    expect(await bucket.get('k')).toBeNull()
    expect(await store.acquire({ ...long, ttlMs: 86_400_000 })).toMatchObject({ is: 'granted' })
  })

  it('a bucket with history, or with a long max_age, keeps every promise and is taken', async () => {
    const store = natsStore(await bench.createBucket('history', { history: 5, ttl: 3 * 86_400_000 }))
    const first = ask('k')
    const granted = await store.acquire(first)
    expect(granted).toMatchObject({ is: 'granted' })
    expect(await store.renew([first])).toEqual([{ is: 'renewed', ttlMs: 30_000 }])
    expect(await store.acquire(ask('k'))).toMatchObject({ is: 'held', because: 'held' })
    expect(await store.acquire(first)).toEqual(granted)
  })

  it('names that a bucket does not take, or takes for a pattern, are leases of their own', async () => {
    const bucket = await bench.createBucket('names')
    const store = natsStore(bucket)
    const names = ['a b', 'a.b', 'a.*', 'a.>', '>', '.a', 'a.', '{', 'é', '😀', 'a\nb', 'user:42']
    for (const name of names) expect(await store.acquire(ask(name))).toMatchObject({ is: 'granted' })
    for (const name of names) expect(await store.inspect(name)).toMatchObject({ key: name, state: 'held' })
    for (const name of ['a b', 'a.>', '>', '.a', 'a.', '😀']) {
      await expect(bucket.put(name, 'as it is')).rejects.toThrow() // what a lock meets that takes names as they are
    }
  })

  it('a key is missing if the client throws "no message found" instead of returning null', async () => {
    const { kv } = countRequests(await bench.createBucket('missing'))
    const get = () => Promise.reject(Object.assign(new Error('no message found'), { code: 10_037 }))
    expect(await natsStore({ ...kv, get }).inspect('k')).toBeNull()
  })

  it('a token beyond 2^53 - 1 is refused', async () => {
    const { kv } = countRequests(await bench.createBucket('huge'))
    const store = natsStore(kv)
    await store.acquire(ask('k'))
    const stored = JSON.parse(new TextDecoder().decode((await kv.get('k'))?.value))
    await kv.put('k', new TextEncoder().encode(JSON.stringify({ ...stored, token: 2 ** 53 })))
    await expect(store.inspect('k')).rejects.toThrow('exceeds 2^53 - 1')
  })

  it('a value that Holdfast did not write is left alone and reported', async () => {
    const bucket = await bench.createBucket('foreign')
    await bucket.put('k', 'something else')
    const store = natsStore(bucket)
    await expect(store.acquire(ask('k'))).rejects.toThrow(/did not write/)
    await bucket.put('json', '{"claim":"","token":0}')
    await expect(store.acquire(ask('json'))).rejects.toThrow(/did not write/)
    const leases = createLeases({ store, closeStore: false })
    const waiting = leases.acquire('k', { waitMs: Number.POSITIVE_INFINITY }) // it will not pass by itself
    await expect(waiting).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none', permanent: true })
    await leases.close()
    expect((await bucket.get('k'))?.string()).toBe('something else')
  })

  it('5,000 free keys that are asked for at once are all granted', async () => {
    const leases = createLeases({ store: natsStore(await bench.createBucket('many')) })
    const granted = await Promise.all(Array.from({ length: 5_000 }, (_, i) => leases.acquire(`k${i}`)))
    expect(granted.every((lease) => lease.held)).toBe(true)
    await leases.close({ drainMs: 0 }).catch(() => {})
  })

  it('another process replaces a lease of ten years, and a stale replacement is refused', async () => {
    const [one, other] = [await bench.createStore('years'), await bench.createStore('years')]
    const request = (claim: string) => ({ key: 'k', claim, holder: 'h', ttlMs: 3_650 * 86_400_000, meta: claim })
    await one.acquire(request('a'))
    expect(await other.acquire({ ...request('b'), replaces: 'a' })).toMatchObject({ is: 'granted' })
    expect(await one.acquire({ ...request('c'), replaces: 'a' })).toMatchObject({ is: 'held' })
    expect(await one.inspect('k')).toMatchObject({ state: 'held', meta: 'b', ttlMs: request('b').ttlMs })
  })

  it('a closed connection is reported, with what to do, and nothing was done', async () => {
    const connection = await bench.connect()
    const store = natsStore(await new Kvm(connection).create('closed'))
    await store.acquire(ask('before'))
    await connection.close()
    await expect(store.acquire(ask('k'))).rejects.toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/close the store before the connection/),
    })
  })

  it('a token is the sequence of its grant, and rises over pruning', async () => {
    const bucket = await bench.createBucket('tokens')
    const store = natsStore(bucket)
    const first = ask('k')
    const one = await store.acquire(first)
    expect((await bucket.get('k'))?.revision).toBe((one as { token: number }).token)
    await store.renew([first])
    expect((await store.inspect('k'))?.token).toBe((one as { token: number }).token)
    await store.release({ ...first, token: 1 })
    expect(await store.prune()).toBe(1)
    expect(await store.inspect('k')).toBeNull()
    const two = await store.acquire(ask('k'))
    expect((two as { token: number }).token).toBeGreaterThan((one as { token: number }).token)
  })

  it('a stale cached record does not fail the renewal of a lease that was granted elsewhere (G3)', async () => {
    const bucket = await bench.createBucket('passed')
    const [here, there] = [natsStore(bucket), natsStore(bucket)]
    const first = ask('k')
    await here.acquire(first)
    await here.release({ ...first, token: 1 })
    const passed = ask('k')
    await there.acquire(passed)
    expect(await here.renew([passed])).toEqual([{ is: 'renewed', ttlMs: 30_000 }])
  })

  it('a write whose answer is lost is read back in the same call', async () => {
    const bucket = await bench.createBucket('readback')
    let lost = 0
    const store = natsStore({
      get: (key) => bucket.get(key),
      async put(key, data, options) {
        const revision = await bucket.put(key, data, options)
        if (lost++ === 0) throw Object.assign(new Error('timeout'), { name: 'TimeoutError' })
        return revision
      },
      delete: (key, options) => bucket.delete(key, options),
      keys: () => bucket.keys(),
      watch: (options) => bucket.watch(options),
      status: () => bucket.status(),
    })
    const mine = ask('k')
    expect(await store.acquire(mine)).toMatchObject({ is: 'granted' })
    expect(lost).toBeGreaterThan(0)
    expect(await natsStore(bucket).inspect('k')).toMatchObject({ claim: mine.claim, changes: 1 })
  })

  it('a pair costs two writes, a renewal one; only a key that this process has not seen is read, once', async () => {
    const { kv, asked } = countRequests(await bench.createBucket('economy'))
    const store = natsStore(kv)
    const counts = () => [asked.reads, asked.writes]
    for (let pair = 1; pair <= 3; pair++) {
      const held = ask('k')
      await store.acquire(held)
      await store.release({ ...held, token: 1 })
      expect(counts()).toEqual([1, 2 * pair])
    }
    const held = ask('k')
    await store.acquire(held)
    for (let i = 0; i < 5; i++) await store.renew([held])
    await store.release({ ...held, token: 1 })
    expect(counts()).toEqual([1, 13])
    const leases = createLeases({ store, callTimeoutMs: 10_000 }) // A timeout would add a request.
    for (let pair = 0; pair < 3; pair++) await (await leases.acquire('k')).release()
    expect(counts()).toEqual([1, 19])
    await leases.close()
  })
})

it.each([
  [{ discard: 'old', max_bytes: 1_000_000 }, /discards its oldest entries/],
  [{ discard: 'old', max_msgs: 1_000 }, /discards its oldest entries/],
  [{ discard: 'new', max_bytes: 1_000_000 }, undefined],
  [{ discard: 'old', max_bytes: -1, max_msgs: -1 }, undefined],
])('a bucket that forgets when it is full is refused: %j', (given, why) => {
  const said = whyUnsafe({ bucket: 'full', streamInfo: { config: { storage: 'file', num_replicas: 1, ...given } } })
  if (why === undefined) expect(said).toBeUndefined()
  else expect(said).toMatch(why)
})

it('a mirror is refused', () => {
  const config = { mirror: { name: 'KV_other' }, storage: 'file', num_replicas: 1 }
  expect(whyUnsafe({ bucket: 'copy', streamInfo: { config } })).toMatch(/is a mirror/)
})

it('what is no bucket is refused, before anything is sent', () => {
  for (const none of [undefined, null, {}, 'leases', { get() {} }])
    expect(() => natsStore(none as never)).toThrow(/must be a bucket of @nats-io\/kv/)
})

it('every name is a key of its own that a bucket takes, and comes back', () => {
  const key = fc
    .string({ unit: 'grapheme', minLength: 1, maxLength: 60, size: 'max' })
    .filter((text) => !/\p{Surrogate}/u.test(text))
  fc.assert(
    fc.property(key, key, (a, b) => {
      const name = toBucketKey(a)
      expect(name).toMatch(/^[-/=\w]+$/)
      expect(fromBucketKey(name)).toBe(a)
      if (a !== b) expect(toBucketKey(b)).not.toBe(name)
    }),
  )
  expect(fromBucketKey('=61')).toBeUndefined() // a plain letter is never written so
  expect(fromBucketKey(toBucketKey('\uFEFFkey'))).toBe('\uFEFFkey')
  expect(fromBucketKey('=FF')).toBeUndefined()
})

it('a user who may not watch learns the needed permissions, and acquires by polling', async () => {
  const users = `authorization { users: [
    { user: all, password: p },
    { user: blind, password: p, permissions: { publish: { deny: ["$JS.API.CONSUMER.>"] } } }
  ] }`
  const server = await NatsServer.start(users)
  const { connect } = await import('@nats-io/transport-node')
  const open = (user: string) => connect({ servers: server.url, user, pass: 'p' })
  const [all, blind] = [await open('all'), await open('blind')]
  try {
    const store = natsStore(await new Kvm(all).create('leases', { replicas: 1 }))
    const held = ask('k')
    await store.acquire(held)
    const reported: unknown[] = []
    const leases = createLeases({
      store: natsStore(await new Kvm(blind).open('leases')),
      onEvent: (event) => event.type === 'watch-failed' && reported.push(event.cause),
    })
    const waiting = leases.acquire('k', { waitMs: 60_000 })
    await waitUntil('the report', () => reported.length > 0)
    expect(reported[0]).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      message: expect.stringMatching(/^a watch in NATS failed: .*allow the user to publish/),
    })
    await store.release({ ...held, token: 1 })
    await (await waiting).release()
    await leases.close()
  } finally {
    await all.close()
    await blind.close()
    await server.stop()
  }
})

it('a user who may not write learns the needed permissions, with the outcome none', async () => {
  const users = `authorization { users: [
    { user: all, password: p },
    { user: reader, password: p, permissions: { publish: { deny: ["$KV.>"] } } }
  ] }`
  const server = await NatsServer.start(users)
  const { connect } = await import('@nats-io/transport-node')
  const open = (user: string) => connect({ servers: server.url, user, pass: 'p' })
  const [all, reader] = [await open('all'), await open('reader')]
  try {
    await new Kvm(all).create('leases', { replicas: 1 })
    const store = natsStore(await new Kvm(reader).open('leases'))
    await expect(store.acquire(ask('k'))).rejects.toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'none',
      permanent: true,
      message: expect.stringMatching(/allow the user to publish/),
    })
  } finally {
    await all.close()
    await reader.close()
    await server.stop()
  }
})
