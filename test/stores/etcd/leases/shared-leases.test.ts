// @module-tag soak/mutants
// The store attaches many keys to one etcd lease (the server's own TTL object), so that one keep-alive renews them all.
// Those keys must still expire, and be released and revoked, independently.
import { afterAll, assert, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { RenewRequest } from '../../../../src/protocol/contract.js'
import { type EtcdStore, etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { SOAK } from '../../../runner/soak.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createNaiveSharedLease } from './naive.js'

const TTL_MS = 4_000

describe.concurrent('shared etcd leases', () => {
  let server: EtcdServer
  const proxies: TcpProxy[] = []
  let keyCount = 0
  const newKey = () => `shared ${keyCount++}`
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
  })

  /** Returns the id of the etcd lease to which a key is attached, or undefined if the key is free. */
  async function readEtcdLeaseId(key: string): Promise<string | undefined> {
    const response = await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })
    return (response as { kvs?: { lease: string }[] }).kvs?.[0]?.lease
  }

  async function startProxy(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: server.port })
    proxies.push(proxy)
    return proxy
  }

  /** Each store stands for a separate process. */
  const createStore = (port = server.port) => etcdStore({ endpoints: [`http://127.0.0.1:${port}`] })
  const makeRequest = (key: string, claim: string) => ({ key, claim, holder: 'h', ttlMs: TTL_MS, shares: true })

  /**
   * Keeps renewing a lease until `condition` holds, and throws if the lease is lost. It ignores errors, because a
   * renewal may be sent on a connection that a test has cut.
   */
  const renewUntil = (description: string, store: EtcdStore, lease: RenewRequest, condition: () => Promise<boolean>) =>
    waitUntil(description, async () => {
      const [outcome] = await store.renew([lease]).catch(() => [])
      if (outcome?.is === 'lost') throw new Error(`${lease.key} was lost: ${outcome.reason}`)
      return await condition()
    })

  it('automatically renewed leases share an etcd lease, but those with renew: false or maxHoldMs do not', async () => {
    const client = createLeases({ store: createStore() })
    const firstKey = newKey()
    const secondKey = newKey()
    const unrenewedKey = newKey()
    const limitedKey = newKey()

    const leases = await Promise.all([
      client.acquire(firstKey),
      client.acquire(secondKey),
      client.acquire(unrenewedKey, { renew: false }),
      client.acquire(limitedKey, { maxHoldMs: 60_000 }),
    ])

    const etcdLeaseIds = await Promise.all([firstKey, secondKey, unrenewedKey, limitedKey].map(readEtcdLeaseId))
    expect(etcdLeaseIds[0]).toBe(etcdLeaseIds[1])
    expect(new Set(etcdLeaseIds).size).toBe(3)
    for (const lease of leases) await lease.release()
    await client.close()
  })

  it('renewing 1,000 leases takes fewer than 12 requests, including at most one keep-alive', async () => {
    const requestedPaths: string[] = []
    const store = etcdStore({
      endpoints: [server.url],
      fetch: (url, init) => {
        requestedPaths.push(new URL(url).pathname)
        return fetch(url, init)
      },
    })
    const leases = Array.from({ length: 1_000 }, () => ({ ...makeRequest(newKey(), 'a'), ttlMs: 60_000 }))
    for (let start = 0; start < leases.length; start += 100) {
      await Promise.all(leases.slice(start, start + 100).map((lease) => store.acquire(lease)))
    }
    expect(requestedPaths.filter((path) => path === '/v3/lease/grant').length).toBeLessThan(5)

    requestedPaths.length = 0
    const outcomes = await store.renew(leases, { timeoutMs: 30_000 })
    expect(outcomes.every(({ is }) => is === 'renewed')).toBe(true)
    expect(requestedPaths.length).toBeLessThan(12) // Besides the keep-alive, there is one read per 128 keys.

    // One keep-alive also covers a second renewal that follows immediately.
    await store.renew(leases, { timeoutMs: 30_000 })
    expect(requestedPaths.filter((path) => path === '/v3/lease/keepalive').length).toBeLessThan(2)
    await store.close()
  })

  it('releasing or revoking a key does not affect the other keys on its etcd lease', async () => {
    const store = createStore()
    const releasedKey = newKey()
    const revokedKey = newKey()
    const keptKey = newKey()
    for (const key of [releasedKey, revokedKey, keptKey]) await store.acquire(makeRequest(key, 'a'))
    const sharedId = await readEtcdLeaseId(keptKey)

    await store.release({ key: releasedKey, claim: 'a', token: 1, holder: 'h' })
    await store.revoke(revokedKey)

    const outcomes = await store.renew([releasedKey, revokedKey, keptKey].map((key) => makeRequest(key, 'a')))
    expect(outcomes).toMatchObject([
      { is: 'lost', reason: 'released' },
      { is: 'lost', reason: 'revoked' },
      { is: 'renewed' },
    ])

    const hasExpired = async () => (await readEtcdLeaseId(revokedKey)) === undefined
    await renewUntil('the revoked key to expire', store, makeRequest(keptKey, 'a'), hasExpired)
    expect(await readEtcdLeaseId(keptKey)).toBe(sharedId) // The store still uses the same etcd lease.
    await store.close()
  })

  it('after an unconfirmed release, the other keys move to a new etcd lease, so that the key expires', async () => {
    const proxy = await startProxy()
    const store = createStore(proxy.port)
    const unconfirmedKey = newKey()
    const keptKey = newKey()
    for (const key of [unconfirmedKey, keptKey]) await store.acquire(makeRequest(key, 'a'))
    await store.withdraw(newKey(), 'a') // Creates the etcd lease for markers, so the release starts with its write.
    const sharedId = await readEtcdLeaseId(keptKey)

    // The release times out in the proxy, and `cut` discards it before it reaches etcd.
    proxy.hang()
    const error = await store
      .release({ key: unconfirmedKey, claim: 'a', token: 1, holder: 'h' }, { timeoutMs: 300 })
      .catch((thrown) => thrown)
    expect(error).toMatchObject({ outcome: 'unknown' })
    proxy.cut()
    proxy.heal()

    // The first attempt may fail on a connection that was cut.
    const keptLease = makeRequest(keptKey, 'a')
    await waitUntil('a renewal', () => store.renew([keptLease]).catch(() => undefined))
    expect(await readEtcdLeaseId(keptKey)).not.toBe(sharedId)
    expect(await readEtcdLeaseId(unconfirmedKey)).toBe(sharedId)

    await renewUntil(
      'the key to expire',
      store,
      keptLease,
      async () => (await readEtcdLeaseId(unconfirmedKey)) === undefined,
    )
    expect(await readEtcdLeaseId(keptKey)).toBeDefined()
    await store.close()
  })

  it('an abandoned key lasts for its TTL and later expires, although other keys are renewed', async () => {
    const store = createStore()
    const abandonedKey = newKey()
    const keptKey = newKey()
    const startMs = performance.now()
    for (const key of [abandonedKey, keptKey]) await store.acquire(makeRequest(key, 'a'))
    const naiveLease = SOAK ? await createNaiveSharedLease(server.url, [newKey(), newKey()], TTL_MS) : undefined

    await renewUntil('the abandoned key to expire', store, makeRequest(keptKey, 'a'), async () => {
      await naiveLease?.renew()
      return (await readEtcdLeaseId(abandonedKey)) === undefined
    })

    expect(performance.now() - startMs).toBeGreaterThan(TTL_MS)
    // Negative control: a naively shared etcd lease keeps all its keys for as long as it is renewed.
    if (naiveLease) expect(await naiveLease.countRemainingKeys()).toBe(2)
    await store.close()
  })

  it("renewing a claim of a dead process moves its key, so that the process's other keys still expire", async () => {
    const deadStore = createStore()
    const liveStore = createStore()
    const adoptedKey = newKey()
    const abandonedKey = newKey()
    for (const key of [adoptedKey, abandonedKey]) await deadStore.acquire(makeRequest(key, 'a'))
    await deadStore.close()

    expect(await liveStore.renew([makeRequest(adoptedKey, 'a')])).toMatchObject([{ is: 'renewed' }])
    expect(await readEtcdLeaseId(adoptedKey)).not.toBe(await readEtcdLeaseId(abandonedKey))

    const hasExpired = async () => (await readEtcdLeaseId(abandonedKey)) === undefined
    await renewUntil('the abandoned key to expire', liveStore, makeRequest(adoptedKey, 'a'), hasExpired)
    await liveStore.close()
  })

  it('a refusal in another process reports an upper bound of the remaining time, which shrinks', async () => {
    const holderStore = createStore()
    const rivalStore = createStore()
    const request = { ...makeRequest(newKey(), 'a'), ttlMs: 600_000 }
    const startMs = performance.now()
    const grant = await holderStore.acquire(request)
    assert(grant.is === 'granted')

    await waitUntil('a shorter remaining time', async () => {
      const refusal = await rivalStore.acquire({ ...request, claim: 'b' })
      assert(refusal.is === 'held')
      expect(refusal.remainingMs).toBeGreaterThanOrEqual(grant.ttlMs - (performance.now() - startMs))
      return refusal.remainingMs < grant.ttlMs - 1_000
    })

    await holderStore.close()
    await rivalStore.close()
  })

  it('a renewal without sharing moves the key, and a renewal from another process does not shorten the lease', async () => {
    const store = createStore()
    const otherStore = createStore()
    const movedKey = newKey()
    const keptKey = newKey()
    for (const key of [movedKey, keptKey]) await store.acquire({ ...makeRequest(key, 'a'), ttlMs: 60_000 })

    expect(await store.renew([{ key: movedKey, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await readEtcdLeaseId(movedKey)).not.toBe(await readEtcdLeaseId(keptKey))

    // This renewal asks for only TTL_MS, while about a minute remains.
    expect(await otherStore.renew([makeRequest(movedKey, 'a')])).toMatchObject([{ is: 'renewed' }])
    expect((await store.inspect(movedKey))?.remainingMs).toBeGreaterThan(30_000)

    await store.close()
    await otherStore.close()
  })

  it('a key whose acquire had an unknown outcome expires, although another key on its etcd lease is renewed', async () => {
    let shouldLoseResponse = false
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        const response = await fetch(url, init)
        if (shouldLoseResponse && url.endsWith('/txn')) throw new TypeError('terminated')
        return response
      },
    })
    const orphanedKey = newKey()
    const keptKey = newKey()
    await store.acquire(makeRequest(keptKey, 'a'))

    // etcd applies this acquire, but its response is lost, so the store never renews the key.
    shouldLoseResponse = true
    const error = await store.acquire(makeRequest(orphanedKey, 'a')).catch((thrown) => thrown)
    expect(error).toMatchObject({ outcome: 'unknown' })
    shouldLoseResponse = false
    expect(await readEtcdLeaseId(orphanedKey)).toBe(await readEtcdLeaseId(keptKey))

    const hasExpired = async () => (await readEtcdLeaseId(orphanedKey)) === undefined
    await renewUntil('the orphaned key to expire', store, makeRequest(keptKey, 'a'), hasExpired)
    await store.close()
  })

  it('if a shared etcd lease is revoked, all its keys are lost, and the next acquire is granted', async () => {
    const store = createStore()
    const leases = [newKey(), newKey()].map((key) => ({ ...makeRequest(key, 'a'), ttlMs: 600_000 }))
    for (const lease of leases) await store.acquire(lease)

    await postToGateway(server.url, '/v3/lease/revoke', { ID: await readEtcdLeaseId(leases[0]?.key ?? '') })

    const lost = { is: 'lost', reason: 'expired' }
    expect(await store.renew(leases)).toEqual([lost, lost])
    expect(await store.acquire(makeRequest(leases[0]?.key ?? '', 'b'))).toMatchObject({ is: 'granted' })
    await store.close()
  })
})
