// The store and the fence on an etcd that requires client certificates, which a custom `fetch` presents. The last test
// also enables etcd's password authentication.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { EtcdServer, enableAuth } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

const HOUR_MS = 3_600_000

describe('etcd with client certificates', () => {
  const authority = new CertificateAuthority()
  // The server's Common Name is that of an etcd user. A request without credentials must not run as that user.
  authority.issue('server', { subject: '/CN=app' })
  authority.issue('client')
  authority.issue('nameless', { subject: '/O=jobs' })
  const tlsFetch = authority.fetchAs('client')

  const servers: EtcdServer[] = []
  const startServer = async () => {
    const server = await EtcdServer.start(undefined, { args: authority.etcdTlsArgs('server'), fetch: tlsFetch })
    servers.push(server)
    return server
  }
  let server: EtcdServer
  beforeAll(async () => {
    server = await startServer()
  })
  afterAll(async () => {
    for (const etcd of servers) await etcd.stop()
    authority.remove()
  })

  it('leases, waiting and fences work through a fetch that presents a client certificate', async () => {
    const createStore = () => etcdStore({ endpoints: [server.url], fetch: tlsFetch })
    const holder = createLeases({ store: createStore() })
    const waiter = createLeases({ store: createStore() })

    const firstLease = await holder.acquire('k')
    await firstLease.renew()
    const waiting = waiter.acquire('k', { waitMs: 20_000 })
    await waitUntil('a waiter', async () => (await createStore().inspect('k'))?.waiters.length === 1)
    await firstLease.release()
    const secondLease = await waiting
    expect(secondLease.token).toBeGreaterThan(firstLease.token)

    const fence = etcdFence({ endpoints: [server.url], fetch: tlsFetch })
    await fence.put(secondLease.grant, 'register', 'second')
    await expect(fence.put(firstLease.grant, 'register', 'first')).rejects.toMatchObject({ code: 'STALE_TOKEN' })

    await secondLease.release()
    await holder.close()
    await waiter.close()
  })

  it('without a custom fetch, an acquire fails with a certificate error, and it also fails over plain HTTP', async () => {
    const request = { key: 'k', claim: 'a', holder: 'h', ttlMs: 10_000 }

    const defaultFetchStore = etcdStore({ endpoints: [server.url] })
    const error = await defaultFetchStore.acquire(request).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/no connection to etcd.*(CERT|SIGN|VERIFY)/),
    })

    const plainHttpStore = etcdStore({ endpoints: [server.url.replace('https', 'http')] })
    await expect(plainHttpStore.acquire(request)).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  it('with authentication enabled, a client needs a password and a certificate without a Common Name', async () => {
    const { url } = await startServer()
    const tlsFlags = ['--cacert', 'ca.pem', '--cert', 'client.pem', '--key', 'client.key']
    await enableAuth(url, ...tlsFlags.map((arg) => (arg.startsWith('--') ? arg : authority.file(arg))))
    const createClient = (options: Partial<EtcdStoreOptions>) =>
      createLeases({ store: etcdStore({ endpoints: [url], ...options }) })
    const credentials = { user: 'app', password: 'p' }
    const fetchWithoutCommonName = authority.fetchAs('nameless')

    const client = createClient({ fetch: fetchWithoutCommonName, ...credentials })
    const lease = await client.acquire('k')
    await lease.renew()
    await lease.release()
    await client.close()

    // Every other combination fails permanently, with advice.
    for (const [options, advice] of [
      [{ fetch: tlsFetch, ...credentials }, /rejects client certificates that have a Common Name: use one without/],
      [{ fetch: tlsFetch }, /rejects client certificates that have a Common Name.*pass `user` and `password`/],
      [{ fetch: fetchWithoutCommonName }, /pass `user` and `password`, even if you use a client certificate/],
    ] as const) {
      const rejectedClient = createClient(options)
      await expect(rejectedClient.acquire('k', { waitMs: HOUR_MS })).rejects.toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
        permanent: true,
        message: expect.stringMatching(advice),
      })
      await rejectedClient.close()
    }
  })
})
