// @module-tag soak/mutants
// Common bugs of locks on etcd. Each test shows that Holdfast avoids one. As a negative control, it also shows that the
// naive lock from naive.ts has that bug.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { SOAK } from '../../../runner/soak.js'
import { EtcdServer, enableAuth, postToGateway } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createNaiveLock } from './naive.js'

const TTL_MS = 30_000

describe.concurrent('etcd: common bugs of locks', () => {
  let server: EtcdServer
  const proxies: TcpProxy[] = []
  let keyCount = 0
  const newKey = () => `case ${keyCount++}`
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
  })

  async function startProxy(): Promise<{ proxy: TcpProxy; url: string }> {
    const proxy = await tcpProxy({ port: server.port })
    proxies.push(proxy)
    return { proxy, url: `http://127.0.0.1:${proxy.port}` }
  }
  const createStore = (url = server.url) => etcdStore({ endpoints: [url] })
  const makeRequest = (key: string, claim = 'a', holder = 'h') => ({ key, claim, holder, ttlMs: TTL_MS })

  /** Returns the TTL of the etcd lease (the server's own TTL object) to which an etcd key is attached. */
  async function readGrantedSeconds(etcdKey: string): Promise<number> {
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(etcdKey) })) as {
      kvs: { lease: string }[]
    }
    return Number((await postToGateway(server.url, '/v3/lease/timetolive', { ID: kvs[0]?.lease })).grantedTTL)
  }

  it.each([10_001, 13_900, 20_500])('a TTL of %i ms is rounded up to whole seconds, never down', async (ttlMs) => {
    const key = newKey()

    const granted = await createStore().acquire({ ...makeRequest(key), ttlMs })

    const grantedSeconds = await readGrantedSeconds(`holdfast/h/${key}`)
    expect(1_000 * grantedSeconds).toBeGreaterThanOrEqual(ttlMs)
    expect((granted as { ttlMs: number }).ttlMs).toBeLessThanOrEqual(1_000 * grantedSeconds)

    // The naive lock rounds down, and so relies on more time than etcd has granted.
    if (SOAK) {
      await createNaiveLock(server.url, key, 'a', ttlMs).acquire()
      expect(1_000 * (await readGrantedSeconds(`lock/${key}`))).toBeLessThan(ttlMs)
    }
  })

  it('releasing a key does not release the keys that have it as a prefix', async () => {
    const store = createStore()
    const key = newKey()
    const names = [key, `${key}:1`, `${key}{`, `${key}/*`, `${key} `, `${key}\n`, `${key}é`, `${key}😀`]
    for (const name of names) expect(await store.acquire(makeRequest(name))).toMatchObject({ is: 'granted' })

    await store.release({ ...makeRequest(key), token: 1 })

    for (const name of names.slice(1)) expect(await store.inspect(name)).toMatchObject({ key: name, state: 'held' })

    // The naive lock deletes by prefix, so the longer key gets two holders at once.
    if (SOAK) {
      const [shorterLock, longerLock] = [key, `${key}:1`].map((name) => createNaiveLock(server.url, name, name, TTL_MS))
      await shorterLock?.acquire()
      await longerLock?.acquire()
      await shorterLock?.release()
      expect(await createNaiveLock(server.url, `${key}:1`, 'z', TTL_MS).acquire()).toBe(true)
      expect(longerLock?.actsAsHolder).toBe(true)
    }
  })

  it('concurrent renewals of one lease all succeed', async () => {
    const key = newKey()
    const store = createStore()
    await store.acquire(makeRequest(key))

    const outcomes = await Promise.all(Array.from({ length: 8 }, () => store.renew([makeRequest(key)])))

    expect(outcomes.flat().map(({ is }) => is)).toEqual(Array.from({ length: 8 }, () => 'renewed'))

    // The naive lock renews by compare-and-swap, so its own renewals conflict with each other.
    if (SOAK) {
      const naiveLock = createNaiveLock(server.url, key, 'a', TTL_MS)
      await naiveLock.acquire()
      await waitUntil('a renewal of the naive lock to fail', async () => {
        const results = await Promise.all(Array.from({ length: 8 }, () => naiveLock.renew()))
        return results.includes(false)
      })
    }
  })

  it('an unreachable server is reported as an error rather than as "held", and is not flooded with retries', async () => {
    const downUrl = `http://127.0.0.1:${await freePort()}`
    let requestCount = 0
    const store = etcdStore({
      endpoints: [downUrl],
      fetch: (url, init) => {
        requestCount++
        return fetch(url, init)
      },
    })
    const client = createLeases({ store })

    const error = await client.acquire('k', { waitMs: 1_500 }).catch((thrown: unknown) => thrown)

    expect(error).toBeInstanceOf(StoreError)
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/no connection to etcd/) })
    expect(requestCount).toBeLessThan(60)
    await client.close()

    // The naive lock returns the same result as when the key is held.
    if (SOAK) expect(await createNaiveLock(downUrl, 'k', 'a', TTL_MS).acquire()).toBe(false)
  })

  it('a holder that gets no responses stops before another client acquires its key', async () => {
    const { proxy, url } = await startProxy()
    const key = newKey()
    const client = createLeases({ store: createStore(url), ttlMs: 3_000 })
    const lease = await client.acquire(key, { waitMs: 30_000 })
    const naiveLock = createNaiveLock(url, key, 'a', 3_000)
    if (SOAK) await naiveLock.acquire()

    // The proxy blocks both holders' requests. A rival bypasses it, and retries until the key has expired.
    proxy.hang()
    const rivalStore = createStore()
    await waitUntil('the next holder', async () => (await rivalStore.acquire(makeRequest(key, 'b'))).is === 'granted')

    expect(lease.held).toBe(false)
    await waitUntil('the abort', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })

    // The naive lock never learns of the loss.
    if (SOAK) {
      await waitUntil('a second naive holder', () => createNaiveLock(server.url, key, 'b', 3_000).acquire())
      expect(naiveLock.actsAsHolder).toBe(true)
    }
    await client.close({ drainMs: 0 }).catch(() => {})
  })

  it("a client is refused even if its holder label equals or extends the holder's", async () => {
    const key = newKey()
    const holderStore = createStore()
    const rivalStore = createStore()
    expect(await holderStore.acquire(makeRequest(key, 'claim 1', 'node-1'))).toMatchObject({ is: 'granted' })

    const sameLabelResult = await rivalStore.acquire(makeRequest(key, 'claim 2', 'node-1'))
    expect(sameLabelResult).toMatchObject({ is: 'held', holder: 'node-1' })
    const longerLabelResult = await rivalStore.acquire(makeRequest(key, 'claim 1x', 'node-10'))
    expect(longerLabelResult).toMatchObject({ is: 'held', holder: 'node-1' })

    // The naive lock takes all three clients for the same holder.
    if (SOAK) {
      const acquireNaively = (holder: string) => createNaiveLock(server.url, key, holder, TTL_MS).acquire()
      expect(await acquireNaively('node-1')).toBe(true)
      expect(await acquireNaively('node-1')).toBe(true)
      expect(await acquireNaively('node-10')).toBe(true)
    }
  })

  it('a lease survives a short outage and a lost response to a renewal', async () => {
    const { proxy, url } = await startProxy()
    const key = newKey()
    let failedRenewals = 0
    const client = createLeases({
      store: createStore(url),
      ttlMs: TTL_MS,
      callTimeoutMs: 400,
      renewEveryMs: 500,
      onEvent: ({ type }) => type === 'renewal-failed' && failedRenewals++,
    })
    const lease = await client.acquire(key, { waitMs: 30_000 })
    const naiveLock = createNaiveLock(url, key, 'a', TTL_MS)
    if (SOAK) await naiveLock.acquire()

    // Each fault lasts until a renewal has failed. The proxy then heals, long before the TTL expires.
    for (const startFault of [() => proxy.refuse(), () => proxy.swallowReplies()]) {
      const failuresBefore = failedRenewals
      startFault()
      proxy.cut()
      await waitUntil('a failed renewal', () => failedRenewals > failuresBefore)
      if (SOAK) await naiveLock.renew()

      proxy.heal()
      proxy.cut()
      await waitUntil('a successful renewal', () =>
        lease.renew().then(
          () => true,
          () => false,
        ),
      )
      expect(lease.held).toBe(true)
    }

    // The naive lock has given up a lease that it still holds.
    if (SOAK) expect(naiveLock.actsAsHolder).toBe(false)
    await lease.release()
    await client.close()
  })

  it('wrong credentials end an unlimited wait with a permanent error', async ({ onTestFinished }) => {
    const key = 'k'
    const authServer = await EtcdServer.start()
    onTestFinished(() => authServer.stop())
    await enableAuth(authServer.url)
    const leases = createLeases({ store: etcdStore({ endpoints: [authServer.url], user: 'unknown', password: 'x' }) })

    const error = await leases.acquire(key, { waitMs: Number.POSITIVE_INFINITY }).catch((thrown: unknown) => thrown)

    expect(error).toMatchObject({ outcome: 'none', permanent: true, message: expect.stringMatching(/authentication/) })
    await leases.close()

    // The naive lock keeps failing silently.
    if (SOAK) {
      const naiveLock = createNaiveLock(authServer.url, key, 'a', TTL_MS)
      expect(await naiveLock.acquire()).toBe(false)
      expect(await naiveLock.acquire()).toBe(false)
    }
  })
})
