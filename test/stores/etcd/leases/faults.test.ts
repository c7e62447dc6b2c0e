// @module-tag soak/mutants
// The store on one etcd server with injected faults: lost responses, hung connections, broken watches, and etcd leases
// (the server's own TTL objects) that disappear. The end of the file covers invalid options.
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { LeaseLostError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { Gateway } from '../../../../src/stores/etcd/driver/gateway.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, etcdctl, postToGateway } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { countAbortListeners } from '../../shared/watches/signals.js'
import { FIRST_CALL_OPTIONS } from '../first-endpoint.js'
import { enqueueNaiveWaiter } from './naive.js'

const HOUR_MS = 3_600_000

describe('etcd behind a proxy', () => {
  let server: EtcdServer
  let proxy: TcpProxy
  /** Bypasses the proxy, and so is unaffected by its faults. */
  let directStore: LeaseStore
  let proxiedStore: LeaseStore
  let keyCount = 0
  const newKey = () => `key ${keyCount++}`
  const makeRequest = (key: string, claim: string, overrides = {}) => ({
    key,
    claim,
    holder: `of ${claim}`,
    ttlMs: HOUR_MS,
    ...overrides,
  })
  const makeGrant = (key: string, claim: string) => ({ key, claim, holder: `of ${claim}`, token: 1 })
  const captureError = (work: Promise<unknown>) =>
    work.then(
      () => undefined,
      (error: unknown) => error,
    )

  beforeAll(async () => {
    server = await EtcdServer.start()
    proxy = await tcpProxy({ port: server.port })
    directStore = etcdStore({ endpoints: [server.url] })
    proxiedStore = etcdStore({ endpoints: [`http://127.0.0.1:${proxy.port}`] })
  })
  afterEach(() => proxy?.heal())
  afterAll(async () => {
    await proxiedStore?.close()
    await directStore?.close()
    await proxy?.close()
    await server?.stop()
  })

  /** Lets etcd apply an operation, drops the response, and checks that the caller gets an unknown outcome. */
  async function runAndLoseResponse(operation: () => Promise<unknown>, isApplied: () => Promise<unknown>) {
    const swallowedBefore = proxy.counts.bytesSwallowed
    proxy.swallowReplies()
    const error = captureError(operation())
    await waitUntil('the operation to be applied', isApplied)
    await waitUntil('the response to be dropped', () => proxy.counts.bytesSwallowed > swallowedBefore)
    proxy.heal() // Resets the connection that lost the response.

    expect(await error).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  }

  it('each operation whose response is lost has an unknown outcome, and its retry finds the result', async () => {
    const key = newKey()
    // The store creates its etcd leases now, for keys and for the markers of ended claims. Otherwise the proxy would
    // drop the response that creates an etcd lease, rather than that of the operation itself.
    const warmUpKeys = [newKey(), newKey(), newKey()]
    for (const warmUpKey of warmUpKeys) await proxiedStore.acquire(makeRequest(warmUpKey, 'warm'))
    for (const warmUpKey of warmUpKeys) await proxiedStore.release(makeGrant(warmUpKey, 'warm'))

    // An acquire.
    await runAndLoseResponse(
      () => proxiedStore.acquire(makeRequest(key, 'a')),
      () => directStore.inspect(key),
    )
    const token = (await directStore.inspect(key))?.token
    expect(await proxiedStore.acquire(makeRequest(key, 'a'))).toMatchObject({ is: 'granted', token })

    // A handover.
    await runAndLoseResponse(
      () => proxiedStore.acquire(makeRequest(key, 'b', { replaces: 'a' })),
      async () => (await directStore.inspect(key))?.claim === 'b',
    )
    const retriedHandover = await proxiedStore.acquire(makeRequest(key, 'b', { replaces: 'a' }))
    expect(retriedHandover).toMatchObject({ is: 'granted', replaced: true })
    expect(retriedHandover.token).toBeGreaterThan(token ?? 0)

    // A renewal. It shows only as a rise of the remaining time, so let that time fall far enough to observe the rise.
    const heldKey = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })) as {
      kvs: { lease: string }[]
    }
    const readRemainingSeconds = async () =>
      (await postToGateway(server.url, '/v3/lease/timetolive', { ID: heldKey.kvs[0]?.lease })).TTL
    const initialSeconds = Number(await readRemainingSeconds())
    await waitUntil('three seconds to pass', async () => Number(await readRemainingSeconds()) <= initialSeconds - 3)
    const secondsBeforeRenewal = Number(await readRemainingSeconds())
    await runAndLoseResponse(
      () => proxiedStore.renew([{ key, claim: 'b', ttlMs: HOUR_MS }]),
      async () => Number(await readRemainingSeconds()) > secondsBeforeRenewal,
    )
    expect(await proxiedStore.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    // A release.
    await runAndLoseResponse(
      () => proxiedStore.release(makeGrant(key, 'b')),
      async () => (await directStore.inspect(key))?.state === 'free',
    )
    expect(await proxiedStore.release(makeGrant(key, 'b'))).toEqual({ is: 'released' })

    // A withdrawal.
    await proxiedStore.acquire(makeRequest(key, 'c'))
    await runAndLoseResponse(
      () => proxiedStore.withdraw(key, 'c'),
      async () => (await directStore.inspect(key))?.state === 'free',
    )
    await proxiedStore.withdraw(key, 'c')
    expect(await proxiedStore.acquire(makeRequest(key, 'c'))).toMatchObject({ is: 'held', because: 'ended' })
  })

  it('after a lost response, the store retries an inspection by itself, and the caller can retry a revocation', async () => {
    let beforeWrite = () => {}
    const store = etcdStore({
      endpoints: [`http://127.0.0.1:${proxy.port}`],
      fetch: (url, init) => {
        // A revocation reads before it writes, and only its writes have a comparison.
        if (init.body.includes('"compare"')) beforeWrite()
        return fetch(url, init)
      },
    })
    const key = newKey()
    const { token } = await directStore.acquire(makeRequest(key, 'a'))

    const swallowedBeforeInspection = proxy.counts.bytesSwallowed
    proxy.swallowReplies()
    const inspection = store.inspect(key)
    await waitUntil('the response to be dropped', () => proxy.counts.bytesSwallowed > swallowedBeforeInspection)
    proxy.heal()
    expect(await inspection).toMatchObject({ state: 'held', claim: 'a', token })

    for (const force of [false, true]) {
      const swallowedBefore = proxy.counts.bytesSwallowed
      beforeWrite = proxy.swallowReplies.bind(proxy)
      const error = captureError(store.revoke(key, { force }))
      await waitUntil('the revocation to be applied', async () => {
        const record = await directStore.inspect(key)
        return force ? record?.state === 'free' : record?.revoked
      })
      await waitUntil('the response to be dropped', () => proxy.counts.bytesSwallowed > swallowedBefore)
      beforeWrite = () => {}
      proxy.heal()
      expect(await error).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })

      const retryResult = await store.revoke(key, { force })
      if (force) expect(retryResult).toBeNull()
      else expect(retryResult).toMatchObject({ claim: 'a', revoked: true })
    }

    expect(await directStore.acquire(makeRequest(key, 'a'))).toMatchObject({ is: 'held', because: 'ended' })
    await store.close()
  })

  it('G13: a refused connection has the outcome "none", and a timeout on a hung server has the outcome "unknown"', async () => {
    const downUrl = `http://127.0.0.1:${await freePort()}`
    const unreachableStore = etcdStore({ endpoints: [downUrl] })
    expect(await captureError(unreachableStore.acquire(makeRequest('x', 'a')))).toMatchObject({ outcome: 'none' })

    const storeWithFallback = etcdStore({ endpoints: [downUrl, server.url] })
    expect(await storeWithFallback.acquire(makeRequest(newKey(), 'a'))).toMatchObject({ is: 'granted' })

    // Once the proxy hangs, sending a request skips the clock forward by the whole timeout.
    const clock = createSkippingClock()
    let isHung = false
    const store = etcdStore({
      endpoints: [`http://127.0.0.1:${proxy.port}`],
      clock,
      fetch(url, init) {
        if (isHung) clock.skip(30_000)
        return fetch(url, init)
      },
    })
    await store.withdraw(newKey(), 'a') // Creates the etcd lease for markers, so the release starts with its write.

    proxy.hang()
    isHung = true
    const error = await captureError(store.release(makeGrant(newKey(), 'a'), { timeoutMs: 30_000 }))
    await store.close()

    expect(error).toBeInstanceOf(StoreError)
    expect(error).toMatchObject({ outcome: 'unknown' })
  })

  it('a holder whose connection hangs stops at its deadline, and cannot renew after another client has acquired', async () => {
    const client = createLeases({ store: proxiedStore, closeStore: false })
    const key = newKey()
    const lease = await client.acquire(key, { ttlMs: 3_000, marginMs: 500, waitMs: 30_000 })

    // The proxy blocks the holder's renewals until its key has expired and another client has acquired it.
    proxy.hang()
    await waitUntil('the loss of the lease', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })

    const nextGrant = await waitUntil('the next holder', async () => {
      const result = await directStore.acquire(makeRequest(key, 'next'))
      return result.is === 'granted' ? result : undefined
    })
    expect(nextGrant.token).toBeGreaterThan(lease.token)

    proxy.heal()
    const lateRenewal = await proxiedStore.renew([{ key, claim: lease.grant.claim, ttlMs: 3_000 }])
    expect(lateRenewal).toMatchObject([{ is: 'lost' }])
    expect(await directStore.inspect(key)).toMatchObject({ claim: 'next' })
    await client.close().catch(() => {})
  })

  it("if a holder's etcd lease is revoked, its next renewal reports the loss, and it can acquire again", async () => {
    const client = createLeases({ store: directStore, closeStore: false })
    const key = newKey()
    const lease = await client.acquire(key, { ttlMs: 30_000 })

    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })) as {
      kvs: { lease: string }[]
    }
    await postToGateway(server.url, '/v3/lease/revoke', { ID: kvs[0]?.lease })

    await expect(lease.renew()).rejects.toMatchObject({ reason: 'expired' })
    expect(lease.signal.reason).toBeInstanceOf(LeaseLostError)

    const nextLease = await client.acquire(key)
    expect(nextLease.token).toBeGreaterThan(lease.token)
    await nextLease.release()
    await client.close()
  })

  it('G13: an HTML page from a proxy is quoted in the error, which has an unknown outcome', async () => {
    let shouldReturnHtml = false
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        const response = await fetch(url, init)
        return shouldReturnHtml ? { status: 200, body: null, text: async () => '<html>Log in</html>' } : response
      },
    })
    const key = newKey()
    await store.acquire(makeRequest(key, 'a', { shares: true }))

    shouldReturnHtml = true

    const expectedError = {
      code: 'STORE_ERROR',
      outcome: 'unknown',
      message: expect.stringMatching(/not JSON.*Log in/),
    }
    const batchKeys = [newKey(), newKey()]
    const batchErrors = batchKeys.map((batchKey) =>
      captureError(store.acquire(makeRequest(batchKey, 'a', { shares: true }))),
    )
    for (const error of await Promise.all(batchErrors)) expect(error).toMatchObject(expectedError)
    expect(await captureError(store.inspect(key))).toMatchObject(expectedError)
    expect(await captureError(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))).toMatchObject({
      code: 'STORE_ERROR',
    })
    await store.close()
  })

  it('a value that Holdfast did not write ends a wait with a permanent error, and is not overwritten', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'foreign/' })
    const client = createLeases({ store })

    for (const value of ['text', 'null', '5']) {
      const key = newKey()
      await etcdctl(server.url, 'put', `foreign/r/${key}`, value)
      await etcdctl(server.url, 'put', `foreign/h/${key}`, 'text')

      expect(await captureError(client.acquire(key, { waitMs: Number.POSITIVE_INFINITY }))).toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
        permanent: true,
        message: expect.stringMatching(/did not write/),
      })
      expect(await etcdctl(server.url, 'get', '--print-value-only', `foreign/r/${key}`)).toBe(value)
    }
    await client.close()
  })

  it('a store with a non-ASCII prefix grants leases and reports the id of its server', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'замки/' })

    expect(await store.acquire(makeRequest('ключ', 'a'))).toMatchObject({ is: 'granted' })
    expect(await store.serverId()).toBe(await directStore.serverId?.())
    await store.close()
  })

  it('a store keeps working after its pooled etcd lease has disappeared from the server', async () => {
    const store = etcdStore({ endpoints: [server.url] })
    const key = newKey()
    await store.acquire(makeRequest(key, 'a'))
    const { leases } = (await postToGateway(server.url, '/v3/lease/leases', {})) as { leases: { ID: string }[] }
    await store.release(makeGrant(key, 'a')) // Returns the key's etcd lease to the pool.

    for (const { ID } of leases) await postToGateway(server.url, '/v3/lease/revoke', { ID })

    expect(await store.acquire(makeRequest(key, 'b'))).toMatchObject({ is: 'granted' })
    expect(await store.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release(makeGrant(key, 'b'))).toEqual({ is: 'released' })
    await store.close()
  })

  it.concurrent('a waiter whose queue entry is deleted queues again, and gets a live lease after waiting longer than its TTL', async () => {
    const client = createLeases({ store: directStore, closeStore: false })
    const key = newKey()
    await directStore.acquire(makeRequest(key, 'holder'))
    const waiting = client.acquire(key, { ttlMs: 6_000, renewEveryMs: 1_000, callTimeoutMs: 4_300, waitMs: 60_000 })
    await waitUntil('a queue entry', async () => (await directStore.inspect(key))?.waiters.length === 1)

    const queueRange = { key: btoa(`holdfast/h/${key}\0`), range_end: btoa(`holdfast/h/${key}\x01`) }
    await postToGateway(server.url, '/v3/kv/deleterange', queueRange)
    await waitUntil('a new queue entry', async () => (await directStore.inspect(key))?.waiters.length === 1)

    await realSleep(12_000) // twice the waiter's TTL
    await directStore.release(makeGrant(key, 'holder'))
    const lease = await waiting
    await lease.renew()
    expect(lease.held).toBe(true)

    await lease.release()
    await client.close()
  })

  it.concurrent('negative control: a naive waiter whose etcd lease has expired acquires without holding a key', {
    tags: 'soak-only',
  }, async () => {
    const name = newKey()
    const holder = await enqueueNaiveWaiter(server.url, name, 120_000)
    expect(await holder.waitUntilFirst()).toBe('acquired')

    const waiter = await enqueueNaiveWaiter(server.url, name, 4_000)
    const waiting = waiter.waitUntilFirst()
    await waitUntil("the waiter's etcd lease to expire", async () => !(await waiter.isQueued()))
    await holder.leave()
    expect(await waiting).toBe('acquired')

    // The waiter has no key in etcd, so the lock gets two holders at once.
    const newcomer = await enqueueNaiveWaiter(server.url, name, 120_000)
    expect(await newcomer.waitUntilFirst()).toBe('acquired')
  })

  it.concurrent('if watch streams end immediately, they are reopened with backoff, and a release still wakes the waiter', async () => {
    let requestCount = 0
    // Acts like a proxy that cannot stream.
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        requestCount++
        const response = await fetch(url, init)
        if (!url.endsWith('/v3/watch')) return response
        await response.body?.cancel()
        return { status: response.status, body: null, text: async () => '' }
      },
    })
    const key = newKey()
    await directStore.acquire(makeRequest(key, 'a'))

    const controller = new AbortController()
    let wakeUps = 0
    const watching = (async () => {
      for await (const _ of store.watch(key, { claim: 'b', signal: controller.signal })) wakeUps++
    })()
    await realSleep(3_000)
    expect(requestCount).toBeLessThan(30)
    expect(wakeUps).toBe(0)

    // The store notices the release because it reads the key before it reopens a stream.
    await directStore.release(makeGrant(key, 'a'))
    await waitUntil('a wake-up', () => wakeUps > 0)

    controller.abort()
    await watching
    await store.close()
  })

  it.concurrent.each([200, 500, 999, 1_001, 1_500])(
    'a lease with a TTL of %i ms lasts at least that long, although etcd counts whole seconds',
    async (ttlMs) => {
      const key = newKey()
      const sentAtMs = performance.now()

      const result = await directStore.acquire(makeRequest(key, 'a', { ttlMs }))
      expect(result).toMatchObject({ is: 'granted' })
      const { ttlMs: grantedTtlMs } = result as { ttlMs: number }
      expect(grantedTtlMs).toBeGreaterThanOrEqual(ttlMs)

      await waitUntil(
        'the next holder',
        async () => (await directStore.acquire(makeRequest(key, 'b'))).is === 'granted',
      )
      expect(performance.now() - sentAtMs).toBeGreaterThanOrEqual(ttlMs)
    },
  )

  it('a release wakes a waiter whose watch stream was broken, even after a compaction', async () => {
    let isStreamOpen = false
    const store = etcdStore({
      endpoints: [`http://127.0.0.1:${proxy.port}`],
      async fetch(url, init) {
        const response = await fetch(url, init)
        if (url.endsWith('/v3/watch')) isStreamOpen = true
        return response
      },
    })
    const key = newKey()
    await directStore.acquire(makeRequest(key, 'a'))
    const controller = new AbortController()
    let wakeUps = 0
    const watching = (async () => {
      for await (const _ of store.watch(key, { claim: 'b', signal: controller.signal })) wakeUps++
    })()
    await waitUntil('the stream to open', () => isStreamOpen)

    // While the waiter is disconnected, the key is released, and a compaction removes that event from etcd's history.
    proxy.refuse()
    proxy.cut()
    await directStore.release(makeGrant(key, 'a'))
    for (let i = 0; i < 5; i++) await etcdctl(server.url, 'put', 'noise', String(i))
    const { header } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa('noise') })) as {
      header: { revision: string }
    }
    await etcdctl(server.url, 'compact', header.revision)

    proxy.heal()
    await waitUntil('a wake-up', () => wakeUps > 0)
    controller.abort()
    await watching
    await store.close()
  })

  it('streams that break on a dead endpoint do not make the store leave the working one', async () => {
    const firstEndpointProxy = await tcpProxy({ port: server.port })
    const endpoints = [`http://127.0.0.1:${firstEndpointProxy.port}`, server.url]
    const gateway = new Gateway({ endpoints }, systemClock)
    await gateway.request('a read', '/kv/range', { key: btoa('x') }, gateway.createDeadline(FIRST_CALL_OPTIONS))

    // Open three streams on the first endpoint. Each gets one message, which confirms its watch.
    const watchBody = JSON.stringify({ create_request: { key: btoa('never written') } })
    let messageCount = 0
    const streams = Array.from({ length: 3 }, async () => {
      for await (const _ of gateway.stream('a watch', '/watch', watchBody, new AbortController().signal)) messageCount++
    })
    const streamResults = Promise.allSettled(streams)
    await waitUntil('the streams to open', () => messageCount === 3)

    // A timeout makes the gateway fail over to the second endpoint.
    firstEndpointProxy.hang()
    const deadline = { deadlineMonoMs: systemClock.monoMs() + 300, signal: undefined }
    expect(await captureError(gateway.request('a read', '/kv/range', { key: btoa('x') }, deadline))).toMatchObject({
      outcome: 'unknown',
    })
    expect(gateway.endpoint).toBe(`${server.url}/v3`)

    // If each broken stream caused another failover, the gateway would end up on the first endpoint again.
    firstEndpointProxy.cut()
    expect((await streamResults).map(({ status }) => status)).toEqual(['rejected', 'rejected', 'rejected'])
    expect(gateway.endpoint).toBe(`${server.url}/v3`)

    gateway.close()
    await firstEndpointProxy.close()
  })

  it('a stream removes its abort listener when it ends, and closing the gateway ends an open stream', async () => {
    const gateway = new Gateway({ endpoints: [server.url] }, systemClock)
    const watchBody = JSON.stringify({ create_request: { key: btoa('never written') } })
    const { signal } = new AbortController()

    for (let i = 0; i < 3; i++) {
      for await (const message of gateway.stream('a watch', '/watch', watchBody, signal)) {
        expect(message).toMatchObject({ result: { created: true } })
        break
      }
    }
    expect(countAbortListeners(signal)).toBe(0)

    let messageCount = 0
    const streaming = (async () => {
      for await (const _ of gateway.stream('a watch', '/watch', watchBody, signal)) messageCount++
    })()
    await waitUntil('the stream to open', () => messageCount > 0)
    gateway.close()
    await streaming
    expect(countAbortListeners(signal)).toBe(0)
  })

  it('concurrent renewals with different TTLs all succeed, and the longest TTL wins', async () => {
    const key = newKey()
    await directStore.acquire(makeRequest(key, 'a', { ttlMs: 50_000 }))

    const outcomes = await Promise.all(
      [600_000, 50_000, 300_000, 600_000].map((ttlMs) => directStore.renew([{ key, claim: 'a', ttlMs }])),
    )

    expect(outcomes.flat().map(({ is }) => is)).toEqual(['renewed', 'renewed', 'renewed', 'renewed'])
    expect((await directStore.inspect(key))?.remainingMs).toBeGreaterThan(500_000)
  })

  it('renewing 1,000 leases takes fewer than 60 requests, and each lease gets its own outcome', async () => {
    const store = etcdStore({
      endpoints: [server.url],
      fetch: (url, init) => {
        requestCount++
        return fetch(url, init)
      },
    })
    let requestCount = 0
    const keys = Array.from({ length: 1_000 }, () => newKey())
    for (let start = 0; start < keys.length; start += 50) {
      await Promise.all(keys.slice(start, start + 50).map((key) => store.acquire(makeRequest(key, 'a'))))
    }
    await directStore.revoke(keys[3] ?? '')
    await directStore.withdraw(keys[7] ?? '', 'a')

    requestCount = 0
    const outcomes = await store.renew(
      keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })),
      { timeoutMs: 30_000 },
    )

    expect(requestCount).toBeLessThan(60)
    const statuses = outcomes.map((outcome) => (outcome.is === 'lost' ? outcome.reason : outcome.is))
    expect(statuses.filter((status) => status !== 'renewed')).toEqual(['revoked', 'released'])
    await store.close()
  })
})

describe('options', () => {
  it.each([
    [{}, 'endpoints'],
    [{ endpoints: [] }, 'endpoints'],
    [{ endpoints: ['127.0.0.1:2379'] }, 'endpoints'],
    [{ endpoints: ['http://u:p@h:1'] }, 'endpoints'],
    [{ endpoints: ['http://h:99999'] }, 'endpoints'],
    [{ endpoints: ['http://a b:1'] }, 'endpoints'],
    [{ endpoints: ['http://h:1'], user: 'x' }, 'user'],
    [{ endpoints: ['http://h:1'], user: 7, password: 'x' }, 'user'],
    [{ endpoints: ['http://h:1'], user: 'x', password: 7 }, 'password'],
    [{ endpoints: ['http://h:1'], prefix: '' }, 'prefix'],
    [{ endpoints: ['http://h:1'], endedRetentionMs: -1 }, 'endedRetentionMs'],
    [{ endpoints: ['http://h:1'], fetch: 7 }, 'fetch'],
  ])('etcdStore rejects %j with an error that names the %s option', (options, option) => {
    expect(() => etcdStore(options as never)).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT', option }))
  })
})
