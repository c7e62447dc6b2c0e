// The store talks to etcd's JSON gateway. These tests cover the deployments that users have: a gateway behind a reverse
// proxy, one that is disabled, and one that cannot connect to its own server.
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { EtcdServer } from '../../../servers/etcd.js'

const HOUR_MS = 3_600_000
/** Runs ten times as fast as real time. */
const fastClock: Clock = { ...systemClock, monoMs: () => 10 * systemClock.monoMs() }

/** Forwards the requests under `pathPrefix` to `port`, without that prefix. Any other request gets a 404. */
async function startReverseProxy(pathPrefix: string, port: number) {
  const server = createServer((clientRequest, clientResponse) => {
    const { url = '', method = '', headers } = clientRequest
    if (!url.startsWith(`${pathPrefix}/`)) {
      clientResponse.writeHead(404).end('no such page')
      return
    }

    const etcdRequest = request({ port, method, headers, path: url.slice(pathPrefix.length) }, (etcdResponse) => {
      clientResponse.writeHead(etcdResponse.statusCode ?? 502, etcdResponse.headers)
      etcdResponse.pipe(clientResponse)
    })
    etcdRequest.on('error', () => clientResponse.destroy())
    clientResponse.on('close', () => etcdRequest.destroy())
    clientRequest.pipe(etcdRequest)
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))

  const close = async () => {
    server.closeAllConnections()
    await new Promise((resolve) => server.close(resolve))
  }
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, close }
}

describe('the JSON gateway of etcd', () => {
  const authority = new CertificateAuthority()
  authority.issue('server-only', { usage: 'serverAuth' })
  authority.issue('client')
  const tlsFetch = authority.fetchAs('client')

  let server: EtcdServer
  /** Also rejects every host name except 127.0.0.1. */
  let serverWithoutGateway: EtcdServer
  /** Its gateway connects to etcd with the server's certificate, and fails because that is not valid for clients. */
  let serverWithBrokenGateway: EtcdServer
  let proxy: Awaited<ReturnType<typeof startReverseProxy>>

  beforeAll(async () => {
    const noFsync = '--unsafe-no-fsync'
    server = await EtcdServer.start()
    serverWithoutGateway = await EtcdServer.start([
      noFsync,
      '--enable-grpc-gateway=false',
      '--host-whitelist',
      '127.0.0.1',
    ])
    serverWithBrokenGateway = await EtcdServer.start([noFsync], {
      args: authority.etcdTlsArgs('server-only'),
      fetch: tlsFetch,
    })
    proxy = await startReverseProxy('/etcd', server.port)
  })
  afterAll(async () => {
    await proxy?.close()
    for (const etcd of [server, serverWithoutGateway, serverWithBrokenGateway]) await etcd?.stop()
    authority.remove()
  })

  const createStore = (options: Partial<EtcdStoreOptions>) => etcdStore({ endpoints: [server.url], ...options })
  const makeRequest = (key: string) => ({ key, claim: 'a', holder: 'h', ttlMs: HOUR_MS })

  it.each([
    ['a path on a proxy', () => `${proxy.url}/etcd`],
    ['a path with a trailing slash', () => `${proxy.url}/etcd/`],
    ['a path that includes /v3', () => `${proxy.url}/etcd/v3`],
    ['the older /v3beta path', () => `${server.url}/v3beta`],
  ])('clients can acquire, renew, wait and release through an endpoint with %s', async (_, getUrl) => {
    const [holder, waiter] = [1, 2].map(() => createLeases({ store: createStore({ endpoints: [getUrl()] }) }))

    const lease = await holder?.acquire('k')
    const waiting = waiter?.acquire('k', { waitMs: 20_000 })
    await lease?.renew()
    await lease?.release()
    await (await waiting)?.release()

    await holder?.close()
    await waiter?.close()
  })

  it('if the first endpoint has no gateway, both single and concurrent acquires go to the next one', async () => {
    const endpoints = [serverWithoutGateway.url, server.url]
    const firstStore = createStore({ endpoints })
    expect(await firstStore.acquire(makeRequest('alone'))).toMatchObject({ is: 'granted' })
    await firstStore.close()

    // A new store is needed, because the first one has already switched to the working endpoint.
    const store = createStore({ endpoints })
    const keys = ['one', 'two', 'three']
    const results = await Promise.all(keys.map((key) => store.acquire({ ...makeRequest(key), shares: true })))
    expect(results).toMatchObject(keys.map(() => ({ is: 'granted' })))
    await store.close()
  })

  // A starting server or a reloading proxy can look misconfigured for a moment, so the error is not permanent at first.
  it.concurrent.each<[string, () => Partial<EtcdStoreOptions>, RegExp]>([
    ['is disabled', () => ({ endpoints: [serverWithoutGateway.url] }), /set --enable-grpc-gateway/],
    ['is under another path', () => ({ endpoints: [proxy.url] }), /behind a proxy, include the path in `endpoints`/],
    [
      'cannot connect to etcd',
      () => ({ endpoints: [serverWithBrokenGateway.url], fetch: tlsFetch }),
      /must also be valid for clients.*clientAuth/,
    ],
    [
      'rejects the host name',
      () => ({ endpoints: [serverWithoutGateway.url.replace('127.0.0.1', 'localhost')] }),
      /--host-whitelist/,
    ],
    ['has no TLS', () => ({ endpoints: [server.url.replace('http', 'https')] }), /no connection to etcd.*TLS/],
    [
      'has a certificate from an unknown authority',
      () => ({ endpoints: [serverWithBrokenGateway.url] }),
      /no connection to etcd.*certificate/,
    ],
  ])('if the gateway %s, a wait fails after 15 s with a permanent error and advice', async (_, getOptions, advice) => {
    const expectedError = { code: 'STORE_ERROR', outcome: 'none', message: expect.stringMatching(advice) }
    const store = createStore({ ...getOptions(), clock: fastClock })

    const startMs = fastClock.monoMs() // The 15 s count from the first failure.
    await expect(store.acquire(makeRequest('k'))).rejects.toMatchObject({ outcome: 'none', permanent: false })

    const client = createLeases({ store })
    await expect(client.acquire('k', { waitMs: HOUR_MS })).rejects.toMatchObject({ ...expectedError, permanent: true })
    expect(fastClock.monoMs() - startMs).toBeGreaterThan(14_000)
    await client.close()
  })

  describe.each(['store', 'fence'])('when a proxy returns an error page for a write of the %s', (writer) => {
    it.each([
      [502, 'the next'],
      [503, 'the next'],
      [504, 'the next'],
      [413, 'the same'],
      [429, 'the same'],
    ])('after HTTP %d, the write is not resent, and a retry goes to %s endpoint', async (status, expectedEndpoint) => {
      const writeUrls: string[] = []
      const options: EtcdStoreOptions = {
        endpoints: [server.url, `${proxy.url}/etcd`],
        async fetch(url, init) {
          const isFirstWrite = url.endsWith('/txn') && writeUrls.push(url) === 1
          return isFirstWrite ? new Response('an error page', { status }) : globalThis.fetch(url, init)
        },
      }
      const store = etcdStore(options)
      const fence = etcdFence(options)
      const grant = { ...makeRequest(`${writer} ${status}`), token: 1 }
      const write = () => (writer === 'store' ? store.acquire(grant) : fence.put(grant, 'total', '5'))

      await expect(write()).rejects.toMatchObject({ outcome: 'unknown' })
      expect(writeUrls).toHaveLength(1)

      await write()
      expect(writeUrls[1] === writeUrls[0] ? 'the same' : 'the next').toBe(expectedEndpoint)
      await store.close()
    })
  })

  it('a wait survives a few 404 responses, such as those of a reloading proxy', async () => {
    let failuresLeft = 3
    const store = createStore({
      fetch: async (url, init) =>
        failuresLeft-- > 0
          ? { status: 404, body: null, text: async () => 'default backend - 404' }
          : globalThis.fetch(url, init),
    })
    const client = createLeases({ store })

    const lease = await client.acquire('reloaded', { waitMs: HOUR_MS })

    expect(failuresLeft).toBeLessThan(0)
    await lease.release()
    await client.close()
  })
})
