// The store reuses etcd leases (the server's own TTL objects), and concurrent callers share the request that creates
// one. These tests cover their remaining time on a machine that sleeps, and the timeouts of those shared requests.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { type EtcdStore, type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, enableAuthAndLogIn } from '../../../servers/etcd.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { useFirstEndpoint } from '../first-endpoint.js'

const TTL_MS = 20_000
const SLEEP_MS = 5_000

describe.concurrent('etcd leases', () => {
  let server: EtcdServer
  let authServer: EtcdServer
  const proxies: TcpProxy[] = []
  let keyCount = 0
  const newKey = () => `ttls ${keyCount++}`
  beforeAll(async () => {
    server = await EtcdServer.start()
    authServer = await EtcdServer.start()
    await enableAuthAndLogIn(authServer.url)
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
    await authServer?.stop()
  })

  const makeRequest = (key: string, claim = 'a') => ({ key, claim, holder: 'h', ttlMs: TTL_MS, shares: true })
  const createStore = (options: Partial<EtcdStoreOptions> = {}) => etcdStore({ endpoints: [server.url], ...options })
  const resultOrError = (work: Promise<unknown>) => work.catch((error: unknown) => error)

  /** Creates a store on a machine whose monotonic clock stands still while it sleeps, as it does on Linux. */
  function setUpSleepingMachine() {
    let sleptMs = 0
    const clock: Clock = { ...systemClock, monoMs: () => systemClock.monoMs() - sleptMs }
    const sleepMachine = async () => {
      await realSleep(SLEEP_MS)
      sleptMs += SLEEP_MS
    }
    return { store: createStore({ clock }), sleepMachine }
  }

  /** How long the key lasts on the server, counted from `startMs`, so that a slow machine does not shorten it. */
  const readLifetimeMs = async (key: string, startMs: number) =>
    Number((await createStore().inspect(key))?.remainingMs) + performance.now() - startMs

  it('G1, G5: after the machine has slept, an acquire that reuses an etcd lease still gets its full TTL', async () => {
    const { store, sleepMachine } = setUpSleepingMachine()
    const warmUpKey = newKey()
    const key = newKey()
    // Leaves a shared etcd lease and a pooled one for the store to reuse.
    for (const shares of [true, false]) {
      await store.acquire({ ...makeRequest(warmUpKey), shares })
      await store.release({ ...makeRequest(warmUpKey), token: 1 })
    }

    await sleepMachine()

    const startMs = performance.now()
    for (const shares of [true, false]) {
      const request = { ...makeRequest(key, shares ? 'a' : 'b'), shares }
      expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
      expect(await readLifetimeMs(key, startMs)).toBeGreaterThan(TTL_MS - SLEEP_MS / 2)
      await store.release({ ...request, token: 1 })
    }
    await store.close()
  })

  it('G1, G5: after the machine has slept, a renewal restores the full TTL on the server', async () => {
    const { store, sleepMachine } = setUpSleepingMachine()
    const key = newKey()
    await store.acquire(makeRequest(key))

    await sleepMachine()

    const startMs = performance.now()
    expect(await store.renew([makeRequest(key)])).toMatchObject([{ is: 'renewed' }])
    expect(await readLifetimeMs(key, startMs)).toBeGreaterThan(TTL_MS - SLEEP_MS / 2)
    await store.close()
  })

  /** Creates a store whose requests to `path` are counted, and held back until `openGate` is called. */
  function setUpGatedStore(path: string, options: Partial<EtcdStoreOptions> = {}) {
    let openGate = () => {}
    const gate = new Promise<void>((resolve) => {
      openGate = resolve
    })
    let requestCount = 0
    const store = createStore({
      ...options,
      async fetch(url, init) {
        if (url.endsWith(path)) {
          requestCount++
          await gate
        }
        return fetch(url, init)
      },
    })
    return { store, openGate, countGatedRequests: () => requestCount }
  }

  const sharedRequests: readonly (readonly [
    description: string,
    path: string,
    getOptions: () => Partial<EtcdStoreOptions>,
    operation: (store: EtcdStore, key: string, call: { timeoutMs?: number; signal?: AbortSignal }) => Promise<unknown>,
  ])[] = [
    [
      'an etcd lease for keys',
      '/v3/lease/grant',
      () => ({}),
      (store, key, call) => store.acquire(makeRequest(key), call),
    ],
    ['an etcd lease for markers', '/v3/lease/grant', () => ({}), (store, key, call) => store.withdraw(key, 'a', call)],
    [
      'an auth token',
      '/v3/auth/authenticate',
      () => ({ endpoints: [authServer.url], user: 'app', password: 'p' }),
      (store, key, call) => store.acquire(makeRequest(key), call),
    ],
  ]

  it.each(sharedRequests)(
    'G13: if callers share the request for %s, those that abort or time out get the outcome "none", and the rest succeed',
    async (_, path, getOptions, operation) => {
      const { store, openGate, countGatedRequests } = setUpGatedStore(path, getOptions())

      // The first caller starts the shared request, and the other two join it.
      const controller = new AbortController()
      const abortedCall = resultOrError(operation(store, newKey(), { timeoutMs: 20_000, signal: controller.signal }))
      const timedOutCall = resultOrError(operation(store, newKey(), { timeoutMs: 300 }))
      const key = newKey()
      const survivingCall = operation(store, key, { timeoutMs: 20_000 })
      await waitUntil('the shared request', async () => countGatedRequests() > 0)

      controller.abort()
      expect(await abortedCall).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
      expect(await timedOutCall).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })

      openGate()
      await survivingCall
      expect(countGatedRequests()).toBe(1)

      await operation(store, newKey(), {}) // A later call succeeds too.
      await store.close()
    },
  )

  it('after an endpoint fails to grant an etcd lease in time, the next acquire uses the next endpoint', async () => {
    const proxy = await tcpProxy({ port: server.port })
    proxies.push(proxy)
    const store = createStore({ endpoints: [`http://127.0.0.1:${proxy.port}`, server.url] })
    await useFirstEndpoint(store)

    proxy.hang()

    const error = await resultOrError(store.acquire(makeRequest(newKey()), { timeoutMs: 300 }))
    expect(error).toMatchObject({ outcome: 'none' })
    expect(await store.acquire(makeRequest(newKey()), { timeoutMs: 4_000 })).toMatchObject({ is: 'granted' })
    await store.close()
  })
})
