// The JSON gateway of etcd as it is found in clusters: below a path of a proxy, switched off, or unable to reach its
// own server.
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { EtcdServer } from '../../../servers/etcd.js'

const HOUR_MS = 3_600_000
/** Ten seconds pass in one. */
const fast: Clock = { ...systemClock, monoMs: () => 10 * systemClock.monoMs() }

/** A proxy that passes on what is below a path, without that path. */
async function proxyBelow(path: string, port: number) {
  const server = createServer((asked, answered) => {
    const { url = '', method = '', headers } = asked
    if (!url.startsWith(`${path}/`)) {
      answered.writeHead(404).end('no such page')
      return
    }
    const passed = request({ port, method, headers, path: url.slice(path.length) }, (answer) => {
      answered.writeHead(answer.statusCode ?? 502, answer.headers)
      answer.pipe(answered)
    })
    passed.on('error', () => answered.destroy())
    answered.on('close', () => passed.destroy())
    asked.pipe(passed)
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const close = async () => {
    server.closeAllConnections()
    await new Promise((closed) => server.close(closed))
  }
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, close }
}

describe('the JSON gateway of etcd', () => {
  const authority = new CertificateAuthority()
  authority.issue('server-only', { usage: 'serverAuth' })
  authority.issue('client')
  const fetch = authority.fetchAs('client')
  let server: EtcdServer
  let withoutGateway: EtcdServer
  let broken: EtcdServer
  let proxy: Awaited<ReturnType<typeof proxyBelow>>
  beforeAll(async () => {
    const fast = '--unsafe-no-fsync'
    server = await EtcdServer.start()
    withoutGateway = await EtcdServer.start([fast, '--enable-grpc-gateway=false', '--host-whitelist', '127.0.0.1'])
    broken = await EtcdServer.start([fast], { args: authority.etcdTlsArgs('server-only'), fetch })
    proxy = await proxyBelow('/etcd', server.port)
  })
  afterAll(async () => {
    await proxy?.close()
    for (const one of [server, withoutGateway, broken]) await one?.stop()
    authority.remove()
  })

  const open = (options: Partial<EtcdStoreOptions>) => etcdStore({ endpoints: [server.url], ...options })
  const ask = (key: string) => ({ key, claim: 'a', holder: 'h', ttlMs: HOUR_MS })

  it.each([
    ['below a path of a proxy', () => `${proxy.url}/etcd`],
    ['below a path that ends with a slash', () => `${proxy.url}/etcd/`],
    ['at the URL of its API', () => `${proxy.url}/etcd/v3`],
    ['at an older version of its API', () => `${server.url}/v3beta`],
  ])('is used %s, also for waiting', async (_, urlOf) => {
    const [holder, waiter] = [1, 2].map(() => createLeases({ store: open({ endpoints: [urlOf()] }) }))
    const lease = await holder?.acquire('k')
    const waiting = waiter?.acquire('k', { waitMs: 20_000 })
    await lease?.renew()
    await lease?.release()
    await (await waiting)?.release()
    await holder?.close()
    await waiter?.close()
  })

  it('may be missing at one endpoint: the next one is asked, for one lease and for several at once', async () => {
    const store = open({ endpoints: [withoutGateway.url, server.url] })
    const keys = ['one', 'two', 'three']
    expect(await store.acquire(ask('alone'))).toMatchObject({ is: 'granted' })
    const answers = await Promise.all(keys.map((key) => store.acquire({ ...ask(key), shares: true })))
    expect(answers).toMatchObject(keys.map(() => ({ is: 'granted' })))
    await store.close()
  })

  it.concurrent.each<[string, () => Partial<EtcdStoreOptions>, RegExp]>([
    ['is switched off', () => ({ endpoints: [withoutGateway.url] }), /set --enable-grpc-gateway/],
    ['is below another path', () => ({ endpoints: [proxy.url] }), /behind a proxy, include the path in `endpoints`/],
    [
      'cannot connect to etcd',
      () => ({ endpoints: [broken.url], fetch }),
      /must also be valid for clients.*clientAuth/,
    ],
    [
      'is not asked by its name',
      () => ({ endpoints: [withoutGateway.url.replace('127.0.0.1', 'localhost')] }),
      /--host-whitelist/,
    ],
    ['has no TLS', () => ({ endpoints: [server.url.replace('http', 'https')] }), /no connection to etcd.*TLS/],
    [
      'has a certificate of an unknown authority',
      () => ({ endpoints: [broken.url] }),
      /no connection to etcd.*certificate/,
    ],
  ])('that %s is an error that says what to do, and ends a wait after 15 s', async (_, options, advice) => {
    const error = { code: 'STORE_ERROR', outcome: 'none', message: expect.stringMatching(advice) }
    const store = open({ ...options(), clock: fast })
    const fromMs = fast.monoMs() // The 15 s count from the first failure.
    await expect(store.acquire(ask('k'))).rejects.toMatchObject({ outcome: 'none', permanent: false })
    const client = createLeases({ store })
    await expect(client.acquire('k', { waitMs: HOUR_MS })).rejects.toMatchObject({ ...error, permanent: true })
    expect(fast.monoMs() - fromMs).toBeGreaterThan(14_000)
    await client.close()
  })

  describe.each(['store', 'fence'])('behind a proxy that fails a write of the %s', (user) => {
    it.each([
      [502, 'the next'],
      [503, 'the next'],
      [504, 'the next'],
      [413, 'the same'],
      [429, 'the same'],
    ])('with %d gets that write once, and %s endpoint gets the following one', async (status, expected) => {
      const writtenTo: string[] = []
      const options: EtcdStoreOptions = {
        endpoints: [server.url, `${proxy.url}/etcd`],
        async fetch(url, init) {
          const isFirstWrite = url.endsWith('/txn') && writtenTo.push(url) === 1
          return isFirstWrite ? new Response('an error page', { status }) : globalThis.fetch(url, init)
        },
      }
      const [store, fence] = [etcdStore(options), etcdFence(options)]
      const grant = { ...ask(`${user} ${status}`), token: 1 }
      const write = () => (user === 'store' ? store.acquire(grant) : fence.put(grant, 'total', '5'))
      await expect(write()).rejects.toMatchObject({ outcome: 'unknown' })
      expect(writtenTo).toHaveLength(1)
      await write()
      expect(writtenTo[1] === writtenTo[0] ? 'the same' : 'the next').toBe(expected)
      await store.close()
    })
  })

  it('that answers for a moment as if it were missing, as while a proxy reloads, ends no wait', async () => {
    let missing = 3
    const store = open({
      fetch: async (url, init) =>
        missing-- > 0
          ? { status: 404, body: null, text: async () => 'default backend - 404' }
          : globalThis.fetch(url, init),
    })
    const client = createLeases({ store })
    const lease = await client.acquire('reloaded', { waitMs: HOUR_MS })
    expect(missing).toBeLessThan(0)
    await lease.release()
    await client.close()
  })
})
