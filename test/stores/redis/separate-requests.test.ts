// Calls that start in separate callbacks of the event loop, as the requests of a web server do.
import { Redis } from 'ioredis'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from '../../../src/cache/index.js'
import { once } from '../../../src/idempotency/index.js'
import { createLeases } from '../../../src/index.js'
import { redisCacheStore, redisRecords, redisStore } from '../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from './harness.js'

const bench = RedisFixture.forSuite()
const realSetImmediate = setImmediate
const KEYS = Array.from({ length: 10 }, (_, i) => `item-${i}`)

/** Starts each call in its own callback, all in one turn of the event loop. No reply can arrive in between. */
const inOneTurn = (calls: (() => unknown)[]) =>
  Promise.all(calls.map((call) => new Promise((resolve) => realSetImmediate(() => resolve(call())))))

function connect() {
  const client = new Redis(bench.port, '127.0.0.1')
  onTestFinished(() => client.disconnect())
  const send = vi.spyOn(client, 'sendCommand')
  /** For each command that has named some of `KEYS`, how many. */
  const sizes = () =>
    send.mock.calls
      .map(([{ args }]) => KEYS.filter((key) => args.some((arg) => String(arg).includes(key))).length)
      .filter((size) => size > 0)
  return { client, sizes, forget: () => send.mockClear() }
}

/** A store whose scripts are loaded, so that each operation is one command. */
async function warmStore(client: Redis) {
  const store = redisStore(client, { prefix: uniqueName() })
  await acquireOrThrow(store, 'warm', 'a')
  await store.release(makeGrant('warm', 'a'))
  await Promise.all([store.withdraw('warm', 'b'), store.inspect('warm'), store.revoke('warm')])
  return store
}

async function warmCache(client: Redis, options = {}) {
  const cache = createCache({
    store: redisCacheStore(client, { prefix: uniqueName() }),
    storeTimeoutMs: HOUR_MS,
    ...options,
  })
  const items = cache.namespace('items', { load: (key: string) => key, ttlMs: HOUR_MS })
  await Promise.all(KEYS.map((key) => items.get(key)))
  return { cache, items }
}

const features = {
  async acquires(client: Redis) {
    const store = await warmStore(client)
    return {
      call: (key: string) => acquireOrThrow(store, key, uniqueName(), { holder: 'web' }),
      close: () => store.close(),
    }
  },
  async 'claims of idempotency keys'(client: Redis) {
    const records = redisRecords(client, { prefix: uniqueName() })
    const common = { fingerprint: 'f', holder: 'web', ttlMs: HOUR_MS, retentionMs: HOUR_MS, takeOver: false }
    const call = (key: string) => records.begin({ ...common, key, claim: uniqueName() })
    await call('warm')
    return { call, close: () => records.close() }
  },
  async 'cache hits'(client: Redis) {
    const { cache, items } = await warmCache(client)
    return { call: (key: string) => items.get(key), close: () => cache.close() }
  },
}

describe.each(Object.entries(features))('%s', (name, open) => {
  it(`of ten ${name} in separate callbacks, the first goes alone and the others share one command`, async () => {
    const { client, sizes, forget } = connect()
    const { call, close } = await open(client)
    forget()
    await inOneTurn(KEYS.map((key) => () => call(key)))
    expect(sizes()).toEqual([1, 9])
    await close()
  })

  it(`close() sends the collected ${name}, so that the client can quit right afterwards`, async () => {
    const { client, sizes, forget } = connect()
    const { call, close } = await open(client)
    forget()
    const results = await inOneTurn([...KEYS.map((key) => () => call(key)), () => close().then(sizes)])
    expect(results.at(-1)).toEqual([1, 9])
  })
})

describe('the order of calls', () => {
  it('an acquire does not overtake the release of its key by joining an earlier batch', async () => {
    const store = await warmStore(connect().client)
    const acquire = (key: string) => () => store.acquire(makeAcquireRequest(key, uniqueName(), { holder: 'web' }))
    const token = await acquireOrThrow(store, 'k', 'old')
    const release = () => store.release(makeGrant('k', 'old', token))
    const answers = await inOneTurn([acquire('in flight'), acquire('collected'), release, acquire('k')])
    expect(answers.at(-1)).toMatchObject({ is: 'granted' })
  })

  it.each(['inspect', 'revoke'] as const)('%s sees a collected acquire', async (operation) => {
    const store = await warmStore(connect().client)
    const calls = [
      () => acquireOrThrow(store, 'in flight', 'a'),
      () => acquireOrThrow(store, 'k', 'b'),
      () => store[operation]('k'),
    ]
    expect(JSON.stringify((await inOneTurn(calls)).at(-1))).toContain('holder of b')
  })

  it('a withdrawal follows the collected acquire that it undoes', async () => {
    const store = await warmStore(connect().client)
    const calls = [
      () => acquireOrThrow(store, 'in flight', 'a'),
      () => acquireOrThrow(store, 'k', 'b'),
      () => store.withdraw('k', 'b'),
    ]
    await inOneTurn(calls)
    expect(await store.acquire(makeAcquireRequest('k', 'c'))).toMatchObject({ is: 'granted' })
  })

  it('a read does not join the command in flight for the same key', async () => {
    const { client, sizes, forget } = connect()
    const { cache, items } = await warmCache(client)
    forget()
    await inOneTurn([() => items.get('item-1'), () => items.get('item-1')])
    expect(sizes()).toEqual([1, 1])
    await cache.close()
  })
})

it.each(['fake timers', 'a VirtualClock'])(
  'with %s, concurrent calls finish without a step of the test',
  async (time) => {
    const { client } = connect()
    await client.ping()
    const options = time === 'fake timers' ? {} : { clock: new VirtualClock() }
    if (time === 'fake timers') vi.useFakeTimers()
    onTestFinished(() => void vi.useRealTimers())
    const leases = createLeases({ store: redisStore(client, { prefix: uniqueName(), ...options }), ...options })
    const records = redisRecords(client, { prefix: uniqueName() })
    const { cache, items } = await warmCache(client, options)
    const handle = (key: string) =>
      once(records, { key, fingerprint: 'f' }, () => leases.hold(key, () => items.get(key)))
    expect(await inOneTurn(KEYS.map((key) => () => handle(key)))).toEqual(KEYS)
    expect(await inOneTurn(KEYS.map((key) => () => items.get(key)))).toEqual(KEYS)
    await Promise.all([leases.close(), cache.close(), records.close()])
  },
)

it('a read that was collected behind a hung command falls back to its loader within storeTimeoutMs', async () => {
  const { client } = connect()
  const clock = Object.assign(new VirtualClock(), { soon: () => {} })
  const { cache, items } = await warmCache(client, { clock, storeTimeoutMs: 500, onEvent: () => {} })
  client.blpop(uniqueName(), 0).catch(() => {}) // blocks the connection
  const values: unknown[] = []
  await inOneTurn(['a', 'b'].map((key) => () => void items.get(key).then((value) => values.push(value))))
  await clock.advance(600) // the timeout is checked in steps of a fifth
  expect(values).toEqual(['a', 'b'])
  await cache.close()
})
