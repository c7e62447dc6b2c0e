// @module-tag soak/mutants
// Faults of NATS and its network: lost responses, a server that hangs or restarts, and holders that die. Some tests
// also run a naive lock, as a negative control.

import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { createLeases, type Leases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { type NatsKv, natsStore } from '../../../../src/stores/nats/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { SOAK } from '../../../runner/soak.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'
import { createNaiveLock } from './naive.js'

/** For leases that a test lets expire. */
const SHORT_TTL_MS = 1_500
const LONG_TTL_MS = 600_000
/** The server's code for a failed compare-and-set. */
const WRONG_LAST_SEQUENCE = 10_071

let fixture: NatsFixture
let bucketCount = 0
beforeAll(async () => {
  fixture = await NatsFixture.start()
})
afterAll(() => fixture?.close())

const uniqueBucketName = () => `b${++bucketCount}`
const makeRequest = (claim = systemRandom.claim(), holder = claim.slice(0, 4)) => ({
  key: 'k',
  claim,
  holder,
  ttlMs: LONG_TTL_MS,
})
const createClient = (store: LeaseStore): Leases => createLeases({ store, ttlMs: LONG_TTL_MS, callTimeoutMs: 10_000 })
const createShortTtlClient = (store: LeaseStore): Leases =>
  createLeases({ store, ttlMs: SHORT_TTL_MS, callTimeoutMs: 300, waitMs: 30_000 })
const getToken = (result: unknown) => (result as { token: number }).token

// To lose a response, the proxy swallows it, and the test waits until the server has handled the request. Then `cut`
// and `heal` make the client reconnect. `directStore` bypasses the proxy, and shows what is really stored.
describe('network faults', () => {
  it.concurrent('an acquire and a release whose responses are lost take effect once, and a retry reports the result', async () => {
    const bucketName = uniqueBucketName()
    const directStore = await fixture.createStore(bucketName)
    const proxy = await fixture.startProxy()
    const proxiedStore = await fixture.createStore(bucketName, proxy.port)
    await proxiedStore.inspect('k') // The store now knows the key's record, so the acquire starts with its write.
    const request = makeRequest()

    proxy.swallowReplies()
    const lostAcquire = proxiedStore.acquire(request, { timeoutMs: 300 }).catch((error) => error)
    await waitUntil('the grant', async () => (await directStore.inspect('k'))?.claim === request.claim)
    const token = getToken(await directStore.inspect('k'))
    proxy.cut()
    proxy.heal()

    const retryAcquire = () => proxiedStore.acquire(request).catch(() => undefined)
    expect(await waitUntil('a retry of the acquire', retryAcquire)).toMatchObject({ is: 'granted', token })
    await lostAcquire
    expect(await directStore.acquire(makeRequest())).toMatchObject({ is: 'held', token })

    proxy.swallowReplies()
    void proxiedStore.release({ ...request, token }).catch(() => {})
    await waitUntil('the release', async () => (await directStore.inspect('k'))?.state === 'free')
    proxy.cut()
    proxy.heal()

    const retryRelease = () => proxiedStore.release({ ...request, token }).catch(() => undefined)
    expect(await waitUntil('a retry of the release', retryRelease)).toEqual({ is: 'released' })
  })

  it.concurrent.each<[string, (store: LeaseStore, claim: string) => Promise<unknown>, object | undefined, object]>([
    [
      'a renewal',
      (store, claim) => store.renew([{ key: 'k', claim, ttlMs: LONG_TTL_MS }]),
      [{ is: 'renewed' }],
      { state: 'held' },
    ],
    ['a withdrawal', (store, claim) => store.withdraw('k', claim), undefined, { state: 'free' }],
    ['a revocation', (store) => store.revoke('k'), { state: 'held' }, { state: 'held', revoked: true }],
    ['an inspection', (store) => store.inspect('k'), { state: 'held' }, { state: 'held', revoked: false }],
  ])(
    '%s whose response is lost takes effect once, and a retry reports the result',
    async (_, operation, expectedResult, expectedState) => {
      const bucketName = uniqueBucketName()
      const directStore = await fixture.createStore(bucketName)
      const proxy = await fixture.startProxy()
      const proxiedStore = await fixture.createStore(bucketName, proxy.port)
      const request = makeRequest()
      const token = getToken(await proxiedStore.acquire(request))

      const swallowedBefore = proxy.counts.bytesSwallowed
      proxy.swallowReplies()
      const lostCall = operation(proxiedStore, request.claim).catch((error) => error)
      await waitUntil('the swallowed response', () => proxy.counts.bytesSwallowed > swallowedBefore)
      proxy.cut()
      proxy.heal()

      // The result is wrapped, because `waitUntil` needs a truthy value and a withdrawal returns nothing.
      const retry = await waitUntil('a retry', () =>
        operation(proxiedStore, request.claim).then(
          (result) => ({ result }),
          () => undefined,
        ),
      )

      if (expectedResult === undefined) expect(retry.result).toBeUndefined()
      else expect(retry.result).toMatchObject(expectedResult)
      expect(await directStore.inspect('k')).toMatchObject({ ...expectedState, token })
      await lostCall
    },
  )

  it.concurrent('a handover whose response is lost happens once, and its retry finds the grant', async () => {
    const bucketName = uniqueBucketName()
    const directStore = await fixture.createStore(bucketName)
    const proxy = await fixture.startProxy()
    const proxiedStore = await fixture.createStore(bucketName, proxy.port)
    const firstRequest = makeRequest()
    const handover = { ...makeRequest(), replaces: firstRequest.claim }
    const firstToken = getToken(await proxiedStore.acquire(firstRequest))

    proxy.swallowReplies()
    const lostHandover = proxiedStore.acquire(handover, { timeoutMs: 300 }).catch((error) => error)
    await waitUntil('the grant', async () => (await directStore.inspect('k'))?.claim === handover.claim)
    const nextToken = getToken(await directStore.inspect('k'))
    expect(nextToken).toBeGreaterThan(firstToken)
    proxy.cut()
    proxy.heal()

    const retry = () => proxiedStore.acquire(handover).catch(() => undefined)
    expect(await waitUntil('a retry', retry)).toMatchObject({ is: 'granted', token: nextToken, replaced: true })
    expect(await directStore.renew([firstRequest])).toEqual([{ is: 'lost', reason: 'released' }])
    expect(await directStore.inspect('k')).toMatchObject({ claim: handover.claim, token: nextToken, changes: 2 })
    await lostHandover
  })

  /** Acquires a lease and starts to revoke it. The proxy swallows responses as soon as the revocation writes. */
  async function startRevokeWithLostResponse({ force }: { force: boolean }) {
    const bucketName = uniqueBucketName()
    const directStore = await fixture.createStore(bucketName)
    const proxy = await fixture.startProxy()
    const kv = await fixture.createBucket(bucketName, {}, proxy.port)
    const proxiedStore = natsStore(kv)
    const request = makeRequest()
    const token = getToken(await directStore.acquire(request))
    await proxiedStore.inspect('k')

    const put = kv.put.bind(kv)
    vi.spyOn(kv, 'put').mockImplementationOnce((...args) => {
      proxy.swallowReplies()
      return put(...args)
    })
    const revoking = proxiedStore.revoke('k', { force }).catch((error) => error)
    return { directStore, proxiedStore, proxy, request, token, revoking }
  }

  it.concurrent('a revocation whose response is lost does not revoke the next holder', async () => {
    const { directStore, proxy, request, revoking } = await startRevokeWithLostResponse({ force: false })
    await waitUntil('the revocation', async () => (await directStore.inspect('k'))?.revoked)

    // The key gets a new holder before the revoking client reconnects.
    const nextRequest = makeRequest()
    await directStore.withdraw('k', request.claim)
    expect(await directStore.acquire(nextRequest)).toMatchObject({ is: 'granted' })
    proxy.cut()
    proxy.heal()

    expect(await revoking).toMatchObject({ claim: request.claim })
    expect(await directStore.inspect('k')).toMatchObject({ claim: nextRequest.claim, revoked: false })
  })

  it.concurrent('a forced revocation whose response is lost frees the key and returns the holder, whose renewal fails', async () => {
    const { directStore, proxiedStore, proxy, request, token, revoking } = await startRevokeWithLostResponse({
      force: true,
    })
    await waitUntil('the key to be free', async () => (await directStore.inspect('k'))?.state === 'free')
    proxy.cut()
    proxy.heal()

    // The write is read back in the same call.
    expect(await revoking).toMatchObject({ state: 'held', claim: request.claim, token })
    expect(await proxiedStore.revoke('k', { force: true })).toBeNull()

    expect(await directStore.inspect('k')).toMatchObject({ state: 'free', token })
    expect(await directStore.renew([request])).toEqual([{ is: 'lost', reason: 'revoked' }])
    expect(await directStore.acquire(request)).toMatchObject({ is: 'held', because: 'ended' })
  })

  it.concurrent('a partitioned holder stops before another client acquires, and finds the key held when it reconnects', async () => {
    const bucketName = uniqueBucketName()
    const proxy = await fixture.startProxy()
    const holder = createShortTtlClient(await fixture.createStore(bucketName, proxy.port))
    const waiter = createClient(await fixture.createStore(bucketName))
    const naiveBucket = await fixture.createBucket(uniqueBucketName(), {}, proxy.port)
    const naive = createNaiveLock(naiveBucket, 'a', SHORT_TTL_MS, () => Date.now())
    if (SOAK) await naive.acquire()
    const firstLease = await holder.acquire('k')
    let abortedAtMs = 0
    firstLease.signal.addEventListener('abort', () => {
      abortedAtMs = performance.now()
    })

    // The proxy holds back the holder's renewals. Its deadline must pass before the directly connected waiter takes
    // over.
    proxy.hang()
    const secondLease = await waiter.acquire('k', { waitMs: 30_000 })
    const takenOverAtMs = performance.now()

    expect(abortedAtMs).toBeGreaterThan(0)
    expect(abortedAtMs).toBeLessThan(takenOverAtMs)
    expect(firstLease.held).toBe(false)
    expect(secondLease.token).toBeGreaterThan(firstLease.token)
    if (SOAK) expect(naive.actsAsHolder).toBe(true) // The naive lock never notices its expiry.

    proxy.cut()
    proxy.heal()
    const attempt = await waitUntil('the holder to reconnect', () =>
      holder.tryAcquire('k').then(
        (lease) => ({ lease }),
        () => undefined,
      ),
    )

    expect(attempt.lease).toBeNull()
    expect(secondLease.held).toBe(true)
    expect(firstLease.held).toBe(false)
    await secondLease.release()
  })

  it('concurrent renewals of one lease all succeed', async () => {
    const store = await fixture.createStore(uniqueBucketName())
    const request = makeRequest()
    await store.acquire(request)

    const results = await Promise.all(Array.from({ length: 8 }, () => store.renew([request])))

    for (const [result] of results) expect(result).toMatchObject({ is: 'renewed' })
  })
})

describe('server faults', () => {
  it('after the server is killed and restarted, a lease is still held and a stale write is rejected', async () => {
    const bucketName = uniqueBucketName()
    const kv = await fixture.createBucket(bucketName)
    const store = await fixture.createStore(bucketName)
    const request = makeRequest()
    const grant = await store.acquire(request)
    const staleRevision = (await kv.get('k'))?.revision ?? 0
    await store.renew([request])

    await fixture.server.kill()
    await expect(store.acquire(makeRequest(), { timeoutMs: 300 }).then(({ is }) => is)).rejects.toMatchObject({
      code: 'STORE_ERROR',
    })
    await fixture.server.startProcess()

    // The server responds before its stream does.
    const newStore = await waitUntil('the bucket', () => fixture.createStore(bucketName).catch(() => undefined))
    const acquireResult = await waitUntil('a response', () => newStore.acquire(makeRequest()).catch(() => undefined))
    expect(acquireResult).toMatchObject({ is: 'held', token: getToken(grant) })

    // The stream does not accept writes immediately either, so the write is repeated until the stream responds.
    const writeStale = () => kv.put('k', 'an old revision', { previousSeq: staleRevision }).catch((error) => error)
    const staleWriteResult = await waitUntil('a response to the stale write', async () => {
      const result = await writeStale()
      return ['TimeoutError', 'RequestError', 'JetStreamNotEnabled'].includes(result?.name) ? undefined : result
    })
    expect(staleWriteResult).toMatchObject({ code: WRONG_LAST_SEQUENCE })

    const renewal = await waitUntil('a renewal', () => store.renew([request]).catch(() => undefined))
    expect(renewal).toMatchObject([{ is: 'renewed' }])
  })

  it('a watch survives a restart of the server, so a later release wakes the waiter (G8)', async () => {
    const bucketName = uniqueBucketName()
    const holderStore = await fixture.createStore(bucketName)
    const request = makeRequest()
    const token = getToken(await holderStore.acquire(request))

    const { kv } = countRequests(await fixture.createBucket(bucketName))
    let watchCount = 0
    const watch: NatsKv['watch'] = async (options) => {
      const entries = await kv.watch(options)
      watchCount++
      return entries
    }
    const waiter = createClient(natsStore({ ...kv, watch }))
    // Only the watch can wake it: the retry and the end of the wait come long after the test's timeout.
    const waiting = waiter.acquire('k', { waitMs: 1_200_000, retry: () => 600_000 })
    await waitUntil('the watch to open', () => watchCount > 0)

    await fixture.server.kill()
    await fixture.server.startProcess()
    await waitUntil('the holder to reconnect', () => holderStore.renew([request]).catch(() => undefined))
    await holderStore.release({ ...request, token })

    const lease = await waiting
    expect(lease.token).toBeGreaterThan(token)
    await lease.release()
  })

  it("while the server hangs, the holder's signal aborts and an acquire fails with STORE_ERROR (G13)", async () => {
    const bucketName = uniqueBucketName()
    const holder = createShortTtlClient(await fixture.createStore(bucketName))
    const lease = await holder.acquire('k')
    const waiterStore = await fixture.createStore(bucketName)

    await fixture.server.freeze()
    try {
      await waitUntil('the signal to abort', () => lease.signal.aborted)
      expect(lease.held).toBe(false)

      const waiter = createShortTtlClient(waiterStore)
      await expect(waiter.acquire('k', { waitMs: 500 })).rejects.toMatchObject({ code: 'STORE_ERROR' })
    } finally {
      fixture.server.thaw()
    }
  })
})

describe('holders', () => {
  it('a new process counts a whole TTL from its first read, even if its wall clock is far ahead', async () => {
    const bucketName = uniqueBucketName()
    await (await fixture.createStore(bucketName)).acquire(makeRequest())
    // By the wall clock of the new process, the lease expired long ago.
    const clock = new VirtualClock({ wallMs: Date.now() + 2 * LONG_TTL_MS })

    const result = await natsStore(await fixture.createBucket(bucketName), { clock }).acquire(makeRequest())

    expect(result).toMatchObject({ is: 'held' })
    expect((result as { remainingMs: number }).remainingMs).toBeGreaterThanOrEqual(LONG_TTL_MS)

    // A lock that trusts the writer's clock takes the key from a live holder whose clock is behind.
    if (SOAK) {
      const naiveBucket = await fixture.createBucket(uniqueBucketName())
      await createNaiveLock(naiveBucket, 'a', SHORT_TTL_MS, () => Date.now() - 60_000).acquire()
      expect(await createNaiveLock(naiveBucket, 'b', SHORT_TTL_MS, () => Date.now()).acquire()).toBe(true)
    }
  })

  it("a waiter acquires after a dead holder's TTL, although NATS sends no message about the expiry (G8)", async () => {
    const bucketName = uniqueBucketName()
    await (await fixture.createStore(bucketName)).acquire({ ...makeRequest(), ttlMs: SHORT_TTL_MS })

    const lease = await createClient(await fixture.createStore(bucketName)).acquire('k', { waitMs: 30_000 })

    expect(lease.held).toBe(true)
    await lease.release()
  })

  it('a second client with the same holder name does not get a held key', async () => {
    const bucketName = uniqueBucketName()
    const firstStore = await fixture.createStore(bucketName)
    const secondStore = await fixture.createStore(bucketName)
    const makeWorkerRequest = () => makeRequest(systemRandom.claim(), 'worker')

    expect(await firstStore.acquire(makeWorkerRequest())).toMatchObject({ is: 'granted' })
    expect(await secondStore.acquire(makeWorkerRequest())).toMatchObject({ is: 'held', holder: 'worker' })

    // The naive lock identifies its holder by name, so it admits both.
    if (SOAK) {
      const naiveBucket = await fixture.createBucket(uniqueBucketName())
      const createNaiveWorker = () => createNaiveLock(naiveBucket, 'worker', 60_000, () => Date.now())
      expect(await createNaiveWorker().acquire()).toBe(true)
      expect(await createNaiveWorker().acquire()).toBe(true)
    }
  })

  it('exactly one of many concurrent clients acquires a free key', async () => {
    const bucketName = uniqueBucketName()
    const stores = await Promise.all(Array.from({ length: 8 }, () => fixture.createStore(bucketName)))

    // The order is not forced. The clients start together on separate connections, so their writes normally conflict.
    const results = await Promise.all(stores.map((store) => store.acquire(makeRequest())))

    expect(results.filter(({ is }) => is === 'granted')).toHaveLength(1)

    // The naive lock reads and then writes, so it admits several.
    if (SOAK) {
      const naiveBucket = await fixture.createBucket(uniqueBucketName())
      const naiveResults = await Promise.all(
        Array.from({ length: 8 }, (_, i) => createNaiveLock(naiveBucket, `n${i}`, 60_000, () => Date.now()).acquire()),
      )
      expect(naiveResults.filter((isGranted) => isGranted).length).toBeGreaterThan(1)
    }
  })

  it('the marker that a delete or a purge leaves does not block the key', async () => {
    const bucketName = uniqueBucketName()
    const bucket = await fixture.createBucket(bucketName)
    await bucket.put('k', 'old')
    await bucket.delete('k')
    await bucket.put('p', 'old')
    await bucket.purge('p')

    const store = await fixture.createStore(bucketName)

    expect(await store.acquire(makeRequest())).toMatchObject({ is: 'granted' })
    expect(await store.acquire({ ...makeRequest(), key: 'p' })).toMatchObject({ is: 'granted' })
  })
})
