// etcd that demands certificates of its clients, through a `fetch` that brings them; and certificates together with
// users.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { EtcdServer, enableAuth } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

const HOUR_MS = 3_600_000

describe('etcd with client certificates', () => {
  const authority = new CertificateAuthority()
  authority.issue('server', { subject: '/CN=app' }) // which must not become the user of requests without one
  authority.issue('client')
  authority.issue('nameless', { subject: '/O=jobs' })
  const fetch = authority.fetchAs('client')
  const servers: EtcdServer[] = []
  const start = async () => {
    const server = await EtcdServer.start(undefined, { args: authority.etcdTlsArgs('server'), fetch })
    servers.push(server)
    return server
  }
  let server: EtcdServer
  beforeAll(async () => {
    server = await start()
  })
  afterAll(async () => {
    for (const one of servers) await one.stop()
    authority.remove()
  })

  it('leases, waiting and fences go through a fetch that brings certificates', async () => {
    const store = () => etcdStore({ endpoints: [server.url], fetch })
    const [one, two] = [createLeases({ store: store() }), createLeases({ store: store() })]
    const first = await one.acquire('k')
    await first.renew()
    const waiting = two.acquire('k', { waitMs: 20_000 })
    await waitUntil('a waiter', async () => (await store().inspect('k'))?.waiters.length === 1)
    await first.release()
    const second = await waiting
    expect(second.token).toBeGreaterThan(first.token)
    const fence = etcdFence({ endpoints: [server.url], fetch })
    await fence.put(second.grant, 'register', 'second')
    await expect(fence.put(first.grant, 'register', 'first')).rejects.toMatchObject({ code: 'STALE_TOKEN' })
    await second.release()
    await one.close()
    await two.close()
  })

  it('without a certificate nothing is done, and the error says why', async () => {
    const request = { key: 'k', claim: 'a', holder: 'h', ttlMs: 10_000 }
    const stranger = etcdStore({ endpoints: [server.url] })
    const error = await stranger.acquire(request).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/no connection to etcd.*(CERT|SIGN|VERIFY)/),
    })
    const plain = etcdStore({ endpoints: [server.url.replace('https', 'http')] })
    await expect(plain.acquire(request)).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  it('with users as well, a lease needs a certificate without a Common Name, a user and a password', async () => {
    const { url } = await start()
    const tls = ['--cacert', 'ca.pem', '--cert', 'client.pem', '--key', 'client.key']
    await enableAuth(url, ...tls.map((one) => (one.startsWith('--') ? one : authority.file(one))))
    const open = (options: Partial<EtcdStoreOptions>) =>
      createLeases({ store: etcdStore({ endpoints: [url], ...options }) })
    const user = { user: 'app', password: 'p' }
    const nameless = authority.fetchAs('nameless')

    const client = open({ fetch: nameless, ...user })
    const lease = await client.acquire('k')
    await lease.renew()
    await lease.release()
    await client.close()

    for (const [options, advice] of [
      [{ fetch, ...user }, /rejects client certificates that have a Common Name: use one without/],
      [{ fetch }, /rejects client certificates that have a Common Name.*pass `user` and `password`/],
      [{ fetch: nameless }, /pass `user` and `password`, even if you use a client certificate/],
    ] as const) {
      const refused = open(options)
      await expect(refused.acquire('k', { waitMs: HOUR_MS })).rejects.toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
        permanent: true,
        message: expect.stringMatching(advice),
      })
      await refused.close()
    }
  })
})
