// Concurrent operations of one process share requests to etcd, with the same results as if each were sent alone.
// An "etcd lease" is the server's own TTL object, to which the store attaches its keys.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, enableAuthAndLogIn, invalidateAuthTokens, postToGateway } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { waitUntil } from '../../../servers/waiting.js'
import { useFirstEndpoint } from '../first-endpoint.js'

const HOUR_MS = 3_600_000
/** Fills two batches of 32. */
const KEY_COUNT = 64
/** This timeout expires only when a test skips the clock forward. */
const SHORT_TIMEOUT_MS = 30_000
/** Exceeds the request size that `limitedServer` accepts. */
const OVERSIZED_META = 'x'.repeat(50_000)

describe.concurrent('etcd: batches of operations', () => {
  let server: EtcdServer
  /** Accepts at most 16 operations and 40,000 bytes in a request. */
  let limitedServer: EtcdServer
  /** The last test enables authentication on this server. */
  let authServer: EtcdServer
  const proxies: TcpProxy[] = []
  let keyCount = 0
  const newKey = () => `together ${keyCount++}`

  beforeAll(async () => {
    server = await EtcdServer.start()
    authServer = await EtcdServer.start()
    limitedServer = await EtcdServer.start(['--unsafe-no-fsync', '--max-txn-ops', '16', '--max-request-bytes', '40000'])
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
    await limitedServer?.stop()
    await authServer?.stop()
  })

  async function startProxy({ port } = server): Promise<{ proxy: TcpProxy; url: string }> {
    const proxy = await tcpProxy({ port })
    proxies.push(proxy)
    return { proxy, url: `http://127.0.0.1:${proxy.port}` }
  }

  /** With `shares`, all keys use one etcd lease, so that an acquire needs no request before its transaction. */
  const makeRequest = (key: string, claim = 'a', overrides = {}) => ({
    key,
    claim,
    holder: claim,
    ttlMs: HOUR_MS,
    shares: true,
    ...overrides,
  })
  const makeGrant = (key: string, claim = 'a') => ({ key, claim, holder: claim, token: 1 })
  const resultOrError = <Result>(work: Promise<Result>): Promise<Result | Error> => work.catch((error: Error) => error)

  /** Returns a store that has already created its etcd leases, and the bodies of the transactions that it sends next. */
  async function setUp(options: Partial<EtcdStoreOptions> = {}) {
    const sentTxns: string[] = []
    const clock = createSkippingClock()
    const store = etcdStore({
      endpoints: [server.url],
      clock,
      fetch: (url, init) => {
        if (url.endsWith('/txn')) sentTxns.push(init.body)
        return fetch(url, init)
      },
      ...options,
    })

    const warmUpKey = newKey()
    await useFirstEndpoint(store)
    await store.acquire(makeRequest(warmUpKey))
    await store.release(makeGrant(warmUpKey))
    sentTxns.length = 0

    const fireShortTimeoutAfter = async (description: string, condition: () => unknown) => {
      await waitUntil(description, condition)
      clock.skip(SHORT_TIMEOUT_MS)
    }
    return { store, sentTxns, fireShortTimeoutAfter }
  }

  it('64 concurrent operations take a few requests and get separate results; a single one is sent unbatched', async () => {
    const { store, sentTxns } = await setUp()
    const otherStore = etcdStore({ endpoints: [server.url] })
    const keys = Array.from({ length: KEY_COUNT }, newKey)
    const [takenKey = ''] = keys
    await otherStore.acquire(makeRequest(takenKey, 'other'))

    const acquires = await Promise.all(keys.map((key) => store.acquire(makeRequest(key))))
    expect(acquires[0]).toMatchObject({ is: 'held', holder: 'other' })
    expect(acquires.slice(1).every(({ is }) => is === 'granted')).toBe(true)
    expect(sentTxns.length).toBeLessThanOrEqual(3) // two batches, and a read of the taken key's holder
    for (const [i, key] of keys.entries()) expect((await otherStore.inspect(key))?.token).toBe(acquires[i]?.token)

    sentTxns.length = 0
    const releases = await Promise.all(keys.map((key) => store.release(makeGrant(key))))
    expect(releases[0]).toMatchObject({ is: 'lost' })
    expect(releases.slice(1).every(({ is }) => is === 'released')).toBe(true)
    expect(sentTxns.length).toBeLessThanOrEqual(3)

    const nextAcquires = await Promise.all(keys.slice(1).map((key) => store.acquire(makeRequest(key, 'b'))))
    for (const [i, { is, token }] of nextAcquires.entries()) {
      expect(is).toBe('granted')
      expect(token).toBeGreaterThan(acquires[i + 1]?.token ?? Number.POSITIVE_INFINITY)
    }

    sentTxns.length = 0
    expect(await store.acquire(makeRequest(newKey()))).toMatchObject({ is: 'granted' })
    expect(sentTxns.length).toBe(1)
    expect(JSON.parse(sentTxns[0] ?? '')).toHaveProperty('compare') // A batch has no comparison at its top level.
    await store.close()
    await otherStore.close()
  })

  it('operations that start during a request share the next request', async () => {
    const { store, sentTxns } = await setUp()
    const lockFourTimes = async (key: string) => {
      for (const claim of ['a', 'b', 'c', 'd']) {
        expect(await store.acquire(makeRequest(key, claim))).toMatchObject({ is: 'granted' })
        expect(await store.release(makeGrant(key, claim))).toEqual({ is: 'released' })
      }
    }

    await Promise.all(Array.from({ length: KEY_COUNT }, () => lockFourTimes(newKey())))

    // Each key has 8 operations, and the average request must carry more than 4.
    expect(sentTxns.length).toBeLessThan((KEY_COUNT * 8) / 4)
    await store.close()
  })

  it('two concurrent claims on one key go into separate batches: one is granted, and the other is refused', async () => {
    const { store, sentTxns } = await setUp()
    const keys = Array.from({ length: 10 }, newKey)

    const resultPairs = await Promise.all(
      keys.map((key) => Promise.all(['a', 'b'].map((claim) => store.acquire(makeRequest(key, claim))))),
    )

    for (const pair of resultPairs) expect(pair.map(({ is }) => is).sort()).toEqual(['granted', 'held'])
    // etcd rejects two writes to one key in a request. So there is one batch for each claim, and a read per refusal.
    expect(sentTxns.length).toBeLessThanOrEqual(2 + 10)
    await store.close()
  })

  it('an oversized acquire fails alone, and the rest of its batch is granted', async () => {
    const { store } = await setUp({ endpoints: [limitedServer.url] })
    const keys = Array.from({ length: 20 }, newKey)
    const oversizedIndex = 7

    const results = await Promise.all(
      keys.map((key, i) =>
        resultOrError(store.acquire(makeRequest(key, 'a', i === oversizedIndex ? { meta: OVERSIZED_META } : {}))),
      ),
    )

    const [error] = results.splice(oversizedIndex, 1)
    expect(error).toMatchObject({ code: 'STORE_ERROR', outcome: 'none', message: expect.stringMatching(/too large/) })
    expect(results).toEqual(results.map(() => expect.objectContaining({ is: 'granted' })))
    await store.close()
  })

  it('every acquire in a batch is granted, although the pooled etcd lease of one has expired', async () => {
    const { store, sentTxns } = await setUp()
    const keys = Array.from({ length: 8 }, newKey)
    const makeUnsharedRequest = (key: string, claim: string) => makeRequest(key, claim, { shares: false })

    // The releases put eight etcd leases into the store's pool. One of them is then revoked on the server.
    for (const key of keys) await store.acquire(makeUnsharedRequest(key, 'a'))
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${keys[3]}`) })) as {
      kvs: { lease: string }[]
    }
    await Promise.all(keys.map((key) => store.release(makeGrant(key))))
    await postToGateway(server.url, '/v3/lease/revoke', { ID: kvs[0]?.lease })

    sentTxns.length = 0
    const results = await Promise.all(keys.map((key) => store.acquire(makeUnsharedRequest(key, 'b'))))

    expect(results.every(({ is }) => is === 'granted')).toBe(true)
    // The batch, then each acquire alone, and then one retry on another etcd lease.
    expect(sentTxns.length).toBeLessThanOrEqual(1 + 8 + 1)
    await store.close()
  })

  it("batches shrink to fit the server's --max-txn-ops, and keep that size", async () => {
    const { store, sentTxns } = await setUp({ endpoints: [limitedServer.url] })

    for (const claim of ['a', 'b']) {
      const keys = Array.from({ length: KEY_COUNT }, newKey)
      sentTxns.length = 0
      const results = await Promise.all(keys.map((key) => store.acquire(makeRequest(key, claim))))
      expect(results.every(({ is }) => is === 'granted')).toBe(true)
    }

    // The first round has shrunk the batches to 8, so the second sends none that the server rejects.
    expect(sentTxns.length).toBeLessThanOrEqual(KEY_COUNT / 8)
    await store.close()
  })

  it('a batch member with a short timeout fails alone, and the store switches endpoints', async () => {
    const { proxy, url } = await startProxy()
    const { store, sentTxns, fireShortTimeoutAfter } = await setUp({ endpoints: [url, server.url] })
    const shortKey = newKey()
    const longKey = newKey()

    proxy.hang()
    const longAcquire = resultOrError(store.acquire(makeRequest(longKey), { timeoutMs: 600_000 }))
    const shortAcquire = resultOrError(store.acquire(makeRequest(shortKey), { timeoutMs: SHORT_TIMEOUT_MS }))
    await fireShortTimeoutAfter('the batch to be sent', () => sentTxns.length > 0)
    expect(await shortAcquire).toMatchObject({ outcome: 'unknown', message: expect.stringMatching(/did not respond/) })

    // The proxy still hangs, so only the second endpoint can grant this.
    expect(await store.acquire(makeRequest(newKey()), { timeoutMs: 20_000 })).toMatchObject({ is: 'granted' })

    proxy.heal()
    expect(await longAcquire).toMatchObject({ is: 'granted' })
    await store.close()
  })

  it('G6: an operation that times out before its batch is sent is left out of the batch', async () => {
    let skippedMs = 0
    const clock = { ...systemClock, monoMs: () => systemClock.monoMs() + skippedMs }
    const { store } = await setUp({ clock })
    const shortKey = newKey()
    const longKey = newKey()

    const shortAcquire = resultOrError(store.acquire(makeRequest(shortKey), { timeoutMs: 1_000 }))
    const longAcquire = resultOrError(store.acquire(makeRequest(longKey), { timeoutMs: 600_000 }))
    skippedMs = 2_000 // The batch is not sent before the next microtask.

    expect(await shortAcquire).toMatchObject({ outcome: 'none', message: expect.stringMatching(/not sent/) })
    expect(await longAcquire).toMatchObject({ is: 'granted' })
    expect(await store.inspect(shortKey)).toBeNull()
    await store.close()
  })

  it('G6: an operation that has timed out is left out when its batch is resent', async () => {
    const { proxy, url } = await startProxy(limitedServer)
    const { store, sentTxns, fireShortTimeoutAfter } = await setUp({ endpoints: [url] })
    const shortKey = newKey()
    const longKey = newKey()
    const oversizedKey = newKey()

    // The proxy holds the batch until the short timeout has fired.
    proxy.hang()
    const shortAcquire = resultOrError(store.acquire(makeRequest(shortKey), { timeoutMs: SHORT_TIMEOUT_MS }))
    const [longAcquire, oversizedAcquire] = [
      makeRequest(longKey),
      makeRequest(oversizedKey, 'a', { meta: OVERSIZED_META }),
    ].map((request) => resultOrError(store.acquire(request, { timeoutMs: 600_000 })))
    await fireShortTimeoutAfter('the batch to be sent', () => sentTxns.length > 0)
    expect(await shortAcquire).toMatchObject({ outcome: 'unknown' })

    // etcd now rejects the batch as too large, which makes the store resend it in parts.
    proxy.heal()
    expect(await longAcquire).toMatchObject({ is: 'granted' })
    expect(await oversizedAcquire).toMatchObject({ outcome: 'none' })
    expect(await store.inspect(shortKey)).toBeNull()
    await store.close()
  })

  it('a lost response is an unknown outcome for each batch member, and each retry finds its own grant', async () => {
    const { proxy, url } = await startProxy()
    const { store, sentTxns, fireShortTimeoutAfter } = await setUp({ endpoints: [url] })
    const directStore = etcdStore({ endpoints: [server.url] })
    const keys = Array.from({ length: 5 }, newKey)

    proxy.swallowReplies()
    const acquires = Promise.all(
      keys.map((key) => resultOrError(store.acquire(makeRequest(key), { timeoutMs: SHORT_TIMEOUT_MS }))),
    )
    await fireShortTimeoutAfter('the response to be dropped', () => proxy.counts.bytesSwallowed > 0)
    const errors = await acquires
    expect(errors).toEqual(errors.map(() => expect.objectContaining({ code: 'STORE_ERROR', outcome: 'unknown' })))
    expect(sentTxns.length).toBe(1)

    proxy.heal()
    const storedTokens = await Promise.all(keys.map(async (key) => (await directStore.inspect(key))?.token))
    const retries = await Promise.all(keys.map((key) => store.acquire(makeRequest(key))))
    expect(retries).toMatchObject(storedTokens.map((token) => ({ is: 'granted', token })))
    await store.close()
    await directStore.close()
  })

  it('a new store grants concurrent acquires if its first endpoint is down', async () => {
    const downUrl = `http://127.0.0.1:${await freePort()}`
    const store = etcdStore({ endpoints: [downUrl, server.url] })

    const results = await Promise.all(Array.from({ length: 10 }, () => store.acquire(makeRequest(newKey()))))

    expect(results.every(({ is }) => is === 'granted')).toBe(true)
    await store.close()
  })

  it('the members of a batch are resent to the next endpoint if the current one has gone down', async () => {
    // The first endpoint reaches the server until the store has chosen it and created its etcd leases. The batch is
    // then the first request to find it down.
    const firstUrl = `http://127.0.0.1:${await freePort()}`
    let isFirstDown = false
    const { store } = await setUp({
      endpoints: [firstUrl, server.url],
      fetch: (url, init) => fetch(isFirstDown ? url : url.replace(`${firstUrl}/`, `${server.url}/`), init),
    })

    isFirstDown = true
    const results = await Promise.all(Array.from({ length: 10 }, () => store.acquire(makeRequest(newKey()))))

    expect(results.every(({ is }) => is === 'granted')).toBe(true)
    await store.close()
  })

  it('a batch cannot bypass permissions, and an invalid auth token is replaced for all its members', async () => {
    const rootHeaders = await enableAuthAndLogIn(authServer.url)
    const appUserOptions = { endpoints: [authServer.url], user: 'app', password: 'p' }
    const unprivilegedStore = etcdStore({ ...appUserOptions, prefix: 'other/' })
    const keys = Array.from({ length: 8 }, newKey)

    // A batch consists of nested transactions, for which many versions of etcd skip their permission checks.
    const errors = await Promise.all(keys.map((key) => resultOrError(unprivilegedStore.acquire(makeRequest(key)))))
    expect(errors).toEqual(
      keys.map(() =>
        expect.objectContaining({ outcome: 'none', message: expect.stringMatching(/readwrite on the key prefix/) }),
      ),
    )

    const { store, sentTxns } = await setUp(appUserOptions)
    const acquires = await Promise.all(keys.map((key) => store.acquire(makeRequest(key))))
    expect(acquires.every(({ is }) => is === 'granted')).toBe(true)
    expect(sentTxns.length).toBe(1)

    await invalidateAuthTokens(authServer.url, rootHeaders)
    sentTxns.length = 0
    const releases = await Promise.all(keys.map((key) => store.release(makeGrant(key))))
    expect(releases.every(({ is }) => is === 'released')).toBe(true)
    expect(sentTxns.length).toBeLessThanOrEqual(1 + keys.length)
    await store.close()
    await unprivilegedStore.close()
  })
})
