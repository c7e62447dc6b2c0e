// One operation of the store can take several requests. These tests intercept the store's `fetch` to interfere between
// them: they skip time, expire an etcd lease (the server's own TTL object), write as a rival, or alter a response.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { buildNames } from '../../../../src/stores/etcd/leases/names.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { createLenientClock } from '../../shared/sql/timing.js'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS

let server: EtcdServer
beforeAll(async () => {
  server = await EtcdServer.start()
})
afterAll(() => server?.stop())

let nextId = 0

/** Describes a lease on a new key. The result can be passed to `acquire`, `renew` and `release`. */
const makeLease = (overrides: { ttlMs?: number; shares?: boolean } = {}) => ({
  key: `key ${nextId++}`,
  claim: 'a',
  holder: 'h',
  token: 1,
  ttlMs: HOUR_MS,
  ...overrides,
})

/** Sends a request directly to etcd, so that it is not intercepted. */
async function postToEtcd(path: string, body: object) {
  const response = await fetch(`${server.url}/v3${path}`, { method: 'POST', body: JSON.stringify(body) })
  expect(response.status).toBe(200)
  return (await response.json()) as { kvs?: { key: string; lease?: string }[] }
}

type Interceptor = (send: () => Promise<Response>, body: string) => Promise<Response>

/** Creates a store with a new prefix. Pass the prefix of another store to act as a second process on its keys. */
function setUp(prefix = `${nextId++}/`) {
  const clock = createLenientClock()
  const interceptorsByPath = new Map<string, Interceptor>()
  const requestedPaths: string[] = []
  const store = etcdStore({
    endpoints: [server.url],
    prefix,
    // Skipped time also advances the wall clock.
    clock: { ...clock, wallMs: () => systemClock.wallMs() + Math.round(clock.monoMs() - systemClock.monoMs()) },
    fetch(url, init) {
      const path = url.slice(`${server.url}/v3`.length)
      const send = () => fetch(url, init)
      requestedPaths.push(path)
      return interceptorsByPath.get(path)?.(send, init.body) ?? send()
    },
  })
  onTestFinished(() => store.close())

  const heldKeyName = (key: string) => buildNames(prefix, key).held
  const readEtcdLeaseId = async (key: string) =>
    (await postToEtcd('/kv/range', { key: heldKeyName(key) })).kvs?.[0]?.lease
  return {
    store,
    heldKeyName,
    readEtcdLeaseId,
    /** Advances the store's clock, but not the server's. */
    skipTime: clock.skip,
    /** Applies to all later requests to `path`, and replaces the previous interceptor. */
    intercept: (path: string, interceptor: Interceptor) => interceptorsByPath.set(path, interceptor),
    stopIntercepting: (path: string) => interceptorsByPath.delete(path),
    countRequests: (path: string) => requestedPaths.filter((requestedPath) => requestedPath === path).length,
    expireKey: async (key: string) => postToEtcd('/lease/revoke', { ID: await readEtcdLeaseId(key) }),
  }
}

const breakConnection: Interceptor = () => Promise.reject(new Error('the connection broke'))

/** Sends the request, and replaces the JSON of the response with the result of `rewrite`. */
const rewriteResponse =
  (rewrite: (json: Record<string, object>) => unknown): Interceptor =>
  async (send) =>
    Response.json(await rewrite((await (await send()).json()) as Record<string, object>))

describe('a pooled etcd lease', () => {
  /** Acquires and releases a key, which puts its etcd lease into the store's pool. Then skips `idleMs`. */
  async function setUpPooledLease(ttlMs: number, idleMs: number) {
    const fixture = setUp()
    const firstLease = makeLease({ ttlMs })
    await fixture.store.acquire(firstLease)
    const pooledId = await fixture.readEtcdLeaseId(firstLease.key)
    await fixture.store.release(firstLease)
    fixture.skipTime(idleMs)
    return { ...fixture, pooledId, nextLease: makeLease({ ttlMs }) }
  }

  it.each([
    ['gets a keep-alive and is reused after a minute', 5 * MINUTE_MS, MINUTE_MS, true],
    ['is not reused after its TTL', 5 * MINUTE_MS, 6 * MINUTE_MS, false],
    ['is not reused after ten minutes, even if its TTL is longer', HOUR_MS, 11 * MINUTE_MS, false],
  ])('an idle etcd lease %s', async (_, ttlMs, idleMs, isReused) => {
    const { store, readEtcdLeaseId, countRequests, pooledId, nextLease } = await setUpPooledLease(ttlMs, idleMs)

    expect(await store.acquire(nextLease)).toMatchObject({ is: 'granted' })

    expect((await readEtcdLeaseId(nextLease.key)) === pooledId).toBe(isReused)
    expect(countRequests('/lease/keepalive')).toBe(Number(isReused))
  })

  it('an acquire is granted although the server no longer has the pooled etcd lease', async () => {
    const { store, pooledId, nextLease } = await setUpPooledLease(HOUR_MS, MINUTE_MS)
    await postToEtcd('/lease/revoke', { ID: pooledId })

    expect(await store.acquire(nextLease)).toMatchObject({ is: 'granted' })
  })

  it('an acquire fails with the outcome "none" if the keep-alive of the pooled etcd lease fails', async () => {
    const { store, intercept, nextLease } = await setUpPooledLease(HOUR_MS, MINUTE_MS)
    intercept('/lease/keepalive', breakConnection)

    await expect(store.acquire(nextLease)).rejects.toMatchObject({ outcome: 'none' })
  })

  it('G1: an acquire fails if a new leader lets the pooled etcd lease expire right after the transaction', async () => {
    const { store, intercept, stopIntercepting, expireKey, nextLease } = await setUpPooledLease(HOUR_MS, MINUTE_MS)
    // A new raft term tells the store that the leader has changed, and that its keep-alive may have been lost.
    const simulateElection = async (json: Record<string, object>) => {
      stopIntercepting('/kv/txn')
      await expireKey(nextLease.key)
      return { ...json, header: { ...json.header, raft_term: '99' } }
    }
    intercept('/kv/txn', rewriteResponse(simulateElection))

    await expect(store.acquire(nextLease)).rejects.toThrow('was lost as soon as it was granted')
  })
})

describe('acquire', () => {
  it('an acquire fails with the outcome "none" if etcd grants a shorter etcd lease than requested', async () => {
    const { store, intercept } = setUp()
    const grantOneSecond = rewriteResponse((json) => ({ ...json, TTL: '1' }))
    intercept('/lease/grant', grantOneSecond)

    const message = expect.stringContaining('etcd did not grant a lease of')
    await expect(store.acquire(makeLease())).rejects.toMatchObject({ outcome: 'none', message })
  })

  it('an acquire gives up after three etcd leases have disappeared before its transaction', async () => {
    const { store, intercept, countRequests } = setUp()
    const revokeImmediately = rewriteResponse(
      async (json) => (await postToEtcd('/lease/revoke', { ID: json.ID })) && json,
    )
    intercept('/lease/grant', revokeImmediately)

    await expect(store.acquire(makeLease())).rejects.toThrow('requested lease not found')
    expect(countRequests('/lease/grant')).toBe(3)
  })

  it('an acquire sends no transaction if creating its etcd lease has used up the timeout', async () => {
    const { store, intercept, countRequests, skipTime } = setUp()
    intercept('/lease/grant', (send) => send().finally(() => skipTime(MINUTE_MS)))

    await expect(store.acquire(makeLease())).rejects.toMatchObject({ outcome: 'none' })
    expect(countRequests('/kv/txn')).toBe(0)
  })

  it('an acquire has an unknown outcome if the response to its batch has no result for it', async () => {
    const { store, intercept } = setUp()
    const dropResults = rewriteResponse(({ header }) => ({ header }))
    intercept('/kv/txn', dropResults)

    const results = await Promise.allSettled([1, 2].map(() => store.acquire(makeLease({ shares: true }))))

    const reason = { outcome: 'unknown', message: expect.stringContaining('has no result for an acquire') }
    expect(results).toMatchObject([{ reason }, { reason }])
  })

  it("if a handover fails to release the old claim, new keys no longer share that claim's etcd lease", async () => {
    const { store, intercept, stopIntercepting, readEtcdLeaseId } = setUp()
    const oldLease = makeLease({ shares: true })
    const nextLease = makeLease({ shares: true })
    await store.acquire(oldLease)
    // A waiter prevents a direct handover, so the store has to release the old claim separately.
    await setUp(store.prefix).store.acquire({ ...oldLease, claim: 'waiter', queue: { pollMs: HOUR_MS } })

    // The transactions are the handover, a read and the release. The third one fails.
    let txnCount = 0
    intercept('/kv/txn', (send, body) => (++txnCount < 3 ? send() : breakConnection(send, body)))
    await expect(store.acquire({ ...oldLease, claim: 'b', replaces: 'a' })).rejects.toMatchObject({
      outcome: 'unknown',
    })
    stopIntercepting('/kv/txn')

    await store.acquire(nextLease)
    expect(await readEtcdLeaseId(nextLease.key)).not.toBe(await readEtcdLeaseId(oldLease.key))
  })
})

describe('renew', () => {
  it.each([
    ['an error', '{"error":{"message":"etcdserver: no leader"}}', 'no leader'],
    ['an empty body', '', 'did not respond to every keep-alive'],
  ])('a renewal fails if etcd responds to its keep-alives with %s', async (_, responseBody, expectedMessage) => {
    const { store, intercept } = setUp()
    const lease = makeLease()
    await store.acquire(lease)
    intercept('/lease/keepalive', async () => new Response(responseBody))

    await expect(store.renew([lease])).rejects.toThrow(expectedMessage)
  })

  it('a renewal moves the key to a new etcd lease once its shared one is older than ten TTLs', async () => {
    const { store, skipTime, readEtcdLeaseId } = setUp()
    const lease = makeLease({ shares: true })
    await store.acquire(lease)
    const firstId = await readEtcdLeaseId(lease.key)
    const keepsEtcdLeaseAfter = async (hours: number) => {
      skipTime(hours * HOUR_MS)
      expect(await store.renew([lease])).toMatchObject([{ is: 'renewed' }])
      return (await readEtcdLeaseId(lease.key)) === firstId
    }

    expect(await keepsEtcdLeaseAfter(9)).toBe(true)
    expect(await keepsEtcdLeaseAfter(2)).toBe(false) // 11 hours in total
  })

  it('a renewal that lists the key of another process twice renews both entries', async () => {
    const { store } = setUp()
    const lease = makeLease()
    await setUp(store.prefix).store.acquire(lease)

    // Both entries have to move the key, but etcd rejects a transaction that writes a key twice.
    expect(await store.renew([lease, lease])).toMatchObject([{ is: 'renewed' }, { is: 'renewed' }])
  })

  it('if a renewal moves a key to a shared etcd lease and gets no response, new keys no longer share it', async () => {
    const { store, intercept, stopIntercepting, readEtcdLeaseId } = setUp()
    const lease = makeLease()
    const nextLease = makeLease({ ttlMs: 2 * HOUR_MS, shares: true })
    await store.acquire(lease)

    // Renewing with the longer TTL of `nextLease` moves the key to the etcd lease that `nextLease` would use.
    intercept('/kv/txn', (send, body) => send().then(() => breakConnection(send, body)))
    await expect(store.renew([{ ...nextLease, key: lease.key }])).rejects.toMatchObject({ outcome: 'unknown' })
    stopIntercepting('/kv/txn')

    await store.acquire(nextLease)
    expect(await readEtcdLeaseId(nextLease.key)).not.toBe(await readEtcdLeaseId(lease.key))
  })
})

// A revocation reads the remaining time before each of its two writes. The first write marks the key, and moves it to
// an interim etcd lease that lasts for the TTL plus the call's timeout. The second moves it to one with the time that
// really remains.
describe('revoke', () => {
  const reportOneMinuteLeft = rewriteResponse((json) => ({ ...json, TTL: '60' }))

  it('a revocation returns null if the lease expires between its requests', async () => {
    const { store, intercept, expireKey } = setUp()
    const lease = makeLease()
    await store.acquire(lease)
    intercept('/lease/timetolive', (send) => expireKey(lease.key).then(send))

    expect(await store.revoke?.(lease.key)).toBeNull()
  })

  /** Acquires a one-hour lease. The first read of its time returns a minute, as if a renewal followed that read. */
  async function setUpRenewalAfterFirstRead() {
    const fixture = setUp()
    const lease = makeLease()
    await fixture.store.acquire(lease)
    fixture.intercept('/lease/timetolive', (send, body) => {
      fixture.stopIntercepting('/lease/timetolive')
      return reportOneMinuteLeft(send, body)
    })
    const readRemainingMs = async () => (await fixture.store.inspect(lease.key))?.remainingMs
    return { ...fixture, lease, readRemainingMs }
  }

  it('G1: a revocation keeps the time that the holder gained by renewing between its requests', async () => {
    const { store, lease, readRemainingMs } = await setUpRenewalAfterFirstRead()

    await store.revoke(lease.key, {}, { timeoutMs: HOUR_MS })

    expect(await readRemainingMs()).toBeGreaterThan(50 * MINUTE_MS)
    expect(await readRemainingMs()).toBeLessThan(61 * MINUTE_MS)
  })

  it('G1: a revocation that is interrupted after its first write keeps the key for the TTL plus its timeout', async () => {
    const { store, lease, intercept, readRemainingMs } = await setUpRenewalAfterFirstRead()
    // The interim etcd lease is created, but the request for the final one fails.
    intercept('/lease/grant', (send) => intercept('/lease/grant', breakConnection) && send())

    const recordBefore = await store.revoke(lease.key, {}, { timeoutMs: HOUR_MS })

    expect(recordBefore).toMatchObject({ claim: 'a', revoked: false })
    expect(await readRemainingMs()).toBeGreaterThan(110 * MINUTE_MS)
    expect(await store.renew([lease])).toEqual([{ is: 'lost', reason: 'revoked' }])
  })

  it.each([HOUR_MS, Number.POSITIVE_INFINITY])(
    'a revocation with a timeout of %d ms does not extend the remaining time of the lease',
    async (timeoutMs) => {
      const { store, intercept, stopIntercepting } = setUp()
      const lease = makeLease()
      await store.acquire(lease)

      intercept('/lease/timetolive', reportOneMinuteLeft)
      await store.revoke(lease.key, {}, { timeoutMs })
      stopIntercepting('/lease/timetolive')

      // etcd rounds the remaining time down, so the store adds a second.
      expect((await store.inspect(lease.key))?.remainingMs).toBeLessThanOrEqual(61_000)
    },
  )

  it('a revocation does not affect a new holder that acquires the key between its two writes', async () => {
    const { store, intercept, countRequests } = setUp()
    const lease = makeLease()
    await store.acquire(lease)
    // The second read of the remaining time falls between the two writes, so the key changes hands there.
    intercept('/lease/timetolive', async (send) => {
      if (countRequests('/lease/timetolive') === 2) {
        await store.release(lease)
        await store.acquire({ ...lease, claim: 'b' })
      }
      return send()
    })

    await store.revoke(lease.key)

    expect(await store.inspect(lease.key)).toMatchObject({ claim: 'b', revoked: false })
  })

  it('a revocation of a one-year lease deletes its interim etcd lease', async () => {
    const { store, countRequests } = setUp()
    const lease = makeLease({ ttlMs: 365 * 24 * HOUR_MS })
    await store.acquire(lease)

    await store.revoke(lease.key)

    expect(countRequests('/lease/revoke')).toBe(1)
    expect(await store.inspect(lease.key)).toMatchObject({ state: 'held', revoked: true })
  })

  it('a revocation gives up if the key changes before each of its attempts', async () => {
    const { store, intercept, heldKeyName } = setUp()
    const lease = makeLease()
    await store.acquire(lease)
    const bumpRevision = () =>
      postToEtcd('/kv/put', { key: heldKeyName(lease.key), ignore_value: true, ignore_lease: true })
    intercept('/lease/timetolive', (send) => bumpRevision().then(send))

    await expect(store.revoke?.(lease.key, {}, { timeoutMs: HOUR_MS })).rejects.toThrow('nothing was revoked')
    expect(await store.inspect(lease.key)).toMatchObject({ state: 'held', revoked: false })
  })
})

it('a release frees the key if a late acquire of its claim arrives between its requests', async () => {
  const { store, intercept, stopIntercepting } = setUp()
  const lease = makeLease()
  // The release's first transaction finds the key free. The acquire is granted before its second one.
  intercept('/kv/txn', async (send) => {
    stopIntercepting('/kv/txn')
    const response = await send()
    expect(await setUp(store.prefix).store.acquire(lease)).toMatchObject({ is: 'granted' })
    return response
  })

  expect(await store.release(lease)).toEqual({ is: 'released' })
  expect(await store.inspect(lease.key)).toMatchObject({ state: 'free' })
})

it('concurrent withdrawals request only one new etcd lease if the one for their markers has too little time left', async () => {
  const { store, intercept, stopIntercepting, skipTime, countRequests } = setUp()
  // Markers must last a minute, and their etcd lease gets two. The first one arrives with only 30 s left.
  intercept('/lease/grant', (send) => {
    stopIntercepting('/lease/grant')
    return send().finally(() => skipTime(1.5 * MINUTE_MS))
  })

  await Promise.all([1, 2, 3].map(() => store.withdraw(makeLease().key, 'a', { timeoutMs: HOUR_MS })))

  expect(countRequests('/lease/grant')).toBe(2)
})

it('prune deletes a key whose lease has expired, but keeps one that is acquired again during the call', async () => {
  const { store, intercept, skipTime, expireKey } = setUp()
  const abandoned = makeLease()
  const reacquired = makeLease()
  for (const lease of [abandoned, reacquired]) await store.acquire(lease).then(() => expireKey(lease.key))
  expect(await store.prune()).toBe(0) // By default, it keeps keys for 24 hours.

  skipTime(25 * HOUR_MS)
  // After `prune` has read both keys, another process acquires one of them just before the deletion is sent.
  intercept('/kv/txn', async (send, body) => {
    if (body.includes('request_delete_range')) await setUp(store.prefix).store.acquire({ ...reacquired, claim: 'b' })
    return send()
  })

  expect(await store.prune()).toBe(1)
  expect(await store.inspect(abandoned.key)).toBeNull()
  expect(await store.inspect(reacquired.key)).toMatchObject({ state: 'held', holder: 'h' })
})

it('a watch that etcd rejects for a missing permission fails with that reason', async () => {
  const { store, intercept } = setUp()
  const lease = makeLease()
  await store.acquire(lease)
  intercept('/watch', async () => Response.json({ error: 'etcdserver: permission denied', code: 7 }, { status: 403 }))

  const watch = store.watch(lease.key, { claim: 'b', signal: new AbortController().signal })

  await expect(watch[Symbol.asyncIterator]().next()).rejects.toThrow(
    /rejected a watch.*\(etcdserver: permission denied\)/,
  )
})

it('G2: an acquire fails if its revision exceeds 2^53 - 1, rather than returning a rounded token', async () => {
  const { store, intercept } = setUp()
  const reportHugeRevision = rewriteResponse((json) => ({
    ...json,
    header: { ...json.header, revision: '9007199254740993' },
  }))
  intercept('/kv/txn', reportHugeRevision)

  await expect(store.acquire(makeLease())).rejects.toThrow('exceeds the largest token')
})

it("inspect reports the granted TTL if a schedule's record is replaced between its two requests", async () => {
  const { store, intercept, stopIntercepting, countRequests } = setUp()
  // A schedule stores its record as a lease of ten years. The next writer revokes the old record's etcd lease.
  const record = makeLease({ ttlMs: 10 * 365 * 24 * HOUR_MS })
  await store.acquire(record)
  intercept('/lease/timetolive', async (send, body) => {
    stopIntercepting('/lease/timetolive')
    await postToEtcd('/lease/revoke', JSON.parse(body))
    return send()
  })

  expect(await store.inspect(record.key)).toMatchObject({ claim: 'a', ttlMs: record.ttlMs })
  expect(countRequests('/lease/timetolive')).toBe(1)
})
