// Common faults of locks on etcd. Holdfast passes each test, and a naive lock fails it.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, enableAuth, postToGateway } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createNaiveLock } from './naive.js'

const TTL_MS = 30_000

describe.concurrent('etcd, common faults of locks', () => {
  let server: EtcdServer
  const proxies: TcpProxy[] = []
  let keys = 0
  const fresh = () => `case ${keys++}`
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
  })

  async function between(): Promise<{ proxy: TcpProxy; url: string }> {
    const proxy = await tcpProxy({ port: server.port })
    proxies.push(proxy)
    return { proxy, url: `http://127.0.0.1:${proxy.port}` }
  }
  const open = (url = server.url) => etcdStore({ endpoints: [url] })
  const ask = (key: string, claim = 'a', holder = 'h') => ({ key, claim, holder, ttlMs: TTL_MS })

  /** For how many seconds etcd has granted the etcd lease on which a key is. */
  async function grantedSeconds(key: string): Promise<number> {
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(key) })) as {
      kvs: { lease: string }[]
    }
    return Number((await postToGateway(server.url, '/v3/lease/timetolive', { ID: kvs[0]?.lease })).grantedTTL)
  }

  it.each([10_001, 13_900, 20_500])('%i ms are rounded up on the server, never down', async (ttlMs) => {
    const key = fresh()
    const answer = await open().acquire({ ...ask(key), ttlMs })
    const seconds = await grantedSeconds(`holdfast/h/${key}`)
    expect(1_000 * seconds).toBeGreaterThanOrEqual(ttlMs)
    expect((answer as { ttlMs: number }).ttlMs).toBeLessThanOrEqual(1_000 * seconds)
    await createNaiveLock(server.url, key, 'a', ttlMs).acquire()
    expect(1_000 * (await grantedSeconds(`lock/${key}`))).toBeLessThan(ttlMs) // It counts on more time than etcd granted.
  })

  it('releasing a key leaves the keys that have it as a prefix', async () => {
    const store = open()
    const key = fresh()
    const names = [key, `${key}:1`, `${key}{`, `${key}/*`, `${key} `, `${key}\n`, `${key}é`, `${key}😀`]
    for (const name of names) expect(await store.acquire(ask(name))).toMatchObject({ is: 'granted' })
    await store.release({ ...ask(key), token: 1 })
    for (const name of names.slice(1)) expect(await store.inspect(name)).toMatchObject({ key: name, state: 'held' })
    const [one, other] = [key, `${key}:1`].map((name) => createNaiveLock(server.url, name, name, TTL_MS))
    await one?.acquire()
    await other?.acquire()
    await one?.release()
    expect(await createNaiveLock(server.url, `${key}:1`, 'z', TTL_MS).acquire()).toBe(true) // two holders at once
    expect(other?.actsAsHolder).toBe(true)
  })

  it('renewals that overlap are no loss', async () => {
    const key = fresh()
    const store = open()
    await store.acquire(ask(key))
    const outcomes = await Promise.all(Array.from({ length: 8 }, () => store.renew([ask(key)])))
    expect(outcomes.flat().map(({ is }) => is)).toEqual(Array.from({ length: 8 }, () => 'renewed'))
    const plain = createNaiveLock(server.url, key, 'a', TTL_MS)
    await plain.acquire()
    await waitUntil('a fight with itself', async () => {
      const all = await Promise.all(Array.from({ length: 8 }, () => plain.renew()))
      return all.includes(false)
    })
  })

  it('an unreachable server is not reported as "held", and is retried with backoff', async () => {
    const closed = `http://127.0.0.1:${await freePort()}`
    let asked = 0
    const store = etcdStore({
      endpoints: [closed],
      fetch: (url, init) => {
        asked++
        return fetch(url, init)
      },
    })
    const client = createLeases({ store })
    const error = await client.acquire('k', { waitMs: 1_500 }).catch((thrown: unknown) => thrown)
    expect(error).toBeInstanceOf(StoreError)
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/no connection to etcd/) })
    expect(asked).toBeLessThan(60)
    await client.close()
    expect(await createNaiveLock(closed, 'k', 'a', TTL_MS).acquire()).toBe(false) // the same as when another has it
  })

  it('a holder that gets no responses stops before another client acquires', async () => {
    const { proxy, url } = await between()
    const key = fresh()
    const client = createLeases({ store: open(url), ttlMs: 3_000 })
    const lease = await client.acquire(key, { waitMs: 30_000 })
    const plain = createNaiveLock(url, key, 'a', 3_000)
    await plain.acquire()
    proxy.hang()
    const other = open()
    await waitUntil('the next holder', async () => (await other.acquire(ask(key, 'b'))).is === 'granted')
    expect(lease.held).toBe(false)
    await waitUntil('the abort', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    await waitUntil('its twin', () => createNaiveLock(server.url, key, 'b', 3_000).acquire())
    expect(plain.actsAsHolder).toBe(true) // It never learns of the loss.
    await client.close({ drainMs: 0 }).catch(() => {})
  })

  it('equal or overlapping holder labels do not share a lease', async () => {
    const key = fresh()
    const [one, two] = [open(), open()]
    expect(await one.acquire(ask(key, 'claim 1', 'node-1'))).toMatchObject({ is: 'granted' })
    expect(await two.acquire(ask(key, 'claim 2', 'node-1'))).toMatchObject({ is: 'held', holder: 'node-1' })
    expect(await two.acquire(ask(key, 'claim 1x', 'node-10'))).toMatchObject({ is: 'held', holder: 'node-1' })
    const lock = (who: string) => createNaiveLock(server.url, key, who, TTL_MS).acquire()
    expect([await lock('node-1'), await lock('node-1'), await lock('node-10')]).toEqual([true, true, true])
  })

  it('a lease survives a short outage and a lost response to a renewal', async () => {
    const { proxy, url } = await between()
    const key = fresh()
    let failed = 0
    const client = createLeases({
      store: open(url),
      ttlMs: TTL_MS,
      callTimeoutMs: 400,
      renewEveryMs: 500,
      onEvent: ({ type }) => type === 'renewal-failed' && failed++,
    })
    const lease = await client.acquire(key, { waitMs: 30_000 })
    const plain = createNaiveLock(url, key, 'a', TTL_MS)
    await plain.acquire()
    for (const fault of [() => proxy.refuse(), () => proxy.swallowReplies()]) {
      const before = failed
      fault()
      proxy.cut()
      await waitUntil('a renewal that failed', () => failed > before)
      await plain.renew()
      proxy.heal()
      proxy.cut()
      await waitUntil('a renewal', () =>
        lease.renew().then(
          () => true,
          () => false,
        ),
      )
      expect(lease.held).toBe(true)
    }
    expect(plain.actsAsHolder).toBe(false) // it gave up a lease that was its own
    await lease.release()
    await client.close()
  })

  it('a permanent error ends the wait', async ({ onTestFinished }) => {
    const key = 'k'
    const secured = await EtcdServer.start()
    onTestFinished(() => secured.stop())
    await enableAuth(secured.url)
    const leases = createLeases({ store: etcdStore({ endpoints: [secured.url], user: 'unknown', password: 'x' }) })
    const error = await leases.acquire(key, { waitMs: Number.POSITIVE_INFINITY }).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ outcome: 'none', permanent: true, message: expect.stringMatching(/authentication/) })
    await leases.close()
    const lost = createNaiveLock(secured.url, key, 'a', TTL_MS)
    expect([await lost.acquire(), await lost.acquire()]).toEqual([false, false]) // It fails silently for ever.
  })
})
