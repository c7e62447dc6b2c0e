// The store on an etcd with authentication. It replaces invalid auth tokens by itself, while wrong credentials or
// missing privileges are permanent errors that come with advice.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { type EtcdStoreOptions, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, enableAuthAndLogIn, invalidateAuthTokens } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'

const HOUR_MS = 3_600_000

describe('etcd with authentication', () => {
  let server: EtcdServer
  let serverWithoutAuth: EtcdServer
  let rootHeaders: { readonly authorization: string }
  beforeAll(async () => {
    server = await EtcdServer.start()
    serverWithoutAuth = await EtcdServer.start()
    rootHeaders = await enableAuthAndLogIn(server.url)
  })
  afterAll(async () => {
    await server?.stop()
    await serverWithoutAuth?.stop()
  })

  const request = { key: 'a', claim: 'a', holder: 'h', ttlMs: 30_000 }
  const createStore = (options: Partial<EtcdStoreOptions>) => etcdStore({ endpoints: [server.url], ...options })
  const captureError = (work: Promise<unknown>) =>
    work.then(
      () => undefined,
      (error: unknown) => error,
    )

  it('an auth token that has become invalid is replaced, so the renewal and the release succeed', async () => {
    const store = createStore({ user: 'app', password: 'p' })
    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })

    await invalidateAuthTokens(server.url, rootHeaders)

    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...request, token: 1 })).toEqual({ is: 'released' })
    await store.close()
  })

  const misconfigurations: readonly (readonly [string, () => Partial<EtcdStoreOptions>, RegExp])[] = [
    ['a missing user', () => ({}), /user name or password is missing/],
    ['a wrong password', () => ({ user: 'app', password: 'wrong' }), /user name or password is missing or wrong/],
    ['a missing privilege', () => ({ user: 'app', password: 'p', prefix: 'other/' }), /readwrite on the key prefix/],
  ]

  it.each(misconfigurations)('%s ends a wait and a watch with a permanent error', async (_, getOptions, advice) => {
    const store = createStore(getOptions())
    const client = createLeases({ store, closeStore: false })
    const permanentError = { outcome: 'none', permanent: true, message: expect.stringMatching(advice) }

    expect(await captureError(client.acquire('k', { waitMs: HOUR_MS }))).toMatchObject(permanentError)

    const { signal } = new AbortController()
    const watching = (async () => {
      for await (const _ of store.watch('k', { claim: 'c', signal }));
    })()
    expect(await captureError(watching)).toMatchObject(permanentError)

    await client.close()
    await store.close()
  })

  it('a store with credentials works while authentication is disabled, and after it is enabled', async () => {
    const store = createStore({ endpoints: [serverWithoutAuth.url], user: 'app', password: 'p' })
    expect(await store.acquire(request)).toMatchObject({ is: 'granted' })

    await enableAuthAndLogIn(serverWithoutAuth.url)

    expect(await store.renew([request])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...request, token: 1 })).toEqual({ is: 'released' })
    await store.close()
  })

  it('a failed connection is not a permanent error', async () => {
    const store = createStore({ endpoints: [`http://127.0.0.1:${await freePort()}`] })

    expect(await captureError(store.acquire(request))).toMatchObject({ outcome: 'none', permanent: false })
    await store.close()
  })
})
