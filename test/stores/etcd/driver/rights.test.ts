// etcd with authentication: refusals come with advice, and permanent ones end a wait.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, enableAuthAndLogIn, invalidateAuthTokens } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'

const HOUR_MS = 3_600_000

describe('etcd with authentication', () => {
  let server: EtcdServer
  let open: EtcdServer
  let root: { readonly authorization: string }
  beforeAll(async () => {
    server = await EtcdServer.start()
    open = await EtcdServer.start()
    root = await enableAuthAndLogIn(server.url)
  })
  afterAll(async () => {
    await server?.stop()
    await open?.stop()
  })

  const request = { key: 'a', claim: 'a', holder: 'h', ttlMs: 30_000 }
  const storeOf = (more: Partial<EtcdStoreOptions>) => etcdStore({ endpoints: [server.url], ...more })
  const errorOf = (work: Promise<unknown>) =>
    work.then(
      () => undefined,
      (error: unknown) => error,
    )

  it('a token that is no longer valid is replaced', async () => {
    const store = storeOf({ user: 'app', password: 'p' })
    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
    await invalidateAuthTokens(server.url, root)
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...request, token: 1 })).toEqual({ is: 'released' })
    await store.close()
  })

  const troubles: readonly (readonly [string, () => Partial<EtcdStoreOptions>, RegExp])[] = [
    ['no user', () => ({}), /user name or password is missing/],
    ['a wrong password', () => ({ user: 'app', password: 'wrong' }), /user name or password is missing or wrong/],
    ['no right', () => ({ user: 'app', password: 'p', prefix: 'other/' }), /readwrite on the key prefix/],
  ]

  it.each(troubles)('%s ends a wait and a watch at once with a permanent error', async (_, more, advice) => {
    const store = storeOf(more())
    const client = createLeases({ store, closeStore: false })
    const permanent = { outcome: 'none', permanent: true, message: expect.stringMatching(advice) }
    expect(await errorOf(client.acquire('k', { waitMs: HOUR_MS }))).toMatchObject(permanent)
    const { signal } = new AbortController()
    const watching = (async () => {
      for await (const _ of store.watch('k', { claim: 'c', signal }));
    })()
    expect(await errorOf(watching)).toMatchObject(permanent)
    await client.close()
    await store.close()
  })

  it('a user and a password do no harm while authentication is off, and count when it is switched on', async () => {
    const store = storeOf({ endpoints: [open.url], user: 'app', password: 'p' })
    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
    await enableAuthAndLogIn(open.url)
    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...request, token: 1 })).toEqual({ is: 'released' })
    await store.close()
  })

  it('a failed connection is not a permanent error', async () => {
    const store = storeOf({ endpoints: [`http://127.0.0.1:${await freePort()}`] })
    expect(await errorOf(store.acquire(request))).toMatchObject({ outcome: 'none', permanent: false })
    await store.close()
  })
})
