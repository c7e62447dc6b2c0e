// The fence on a real etcd refuses stale writes that an unfenced client would apply.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type EtcdFetch, etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, etcdctl, postToGateway } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

describe('etcdFence', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(() => server?.stop())

  const grant = (token: number, claim = 'a') => ({ key: 'invoice', token, claim, holder: 'h' })
  const base64 = (text: string) => btoa(text)
  /** How often a key has been written. */
  const versionOf = async (key: string) => {
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: base64(key) })) as {
      kvs?: { version: string }[]
    }
    return Number(kvs?.[0]?.version ?? 0)
  }
  const value = (key: string) => etcdctl(server.url, 'get', '--print-value-only', key)

  it('G7: admits a bigger token and the same grant again, and refuses a smaller one and another claim', async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    await fence.put(grant(9), 'register', 'nine')
    await fence.put(grant(9), 'register', 'nine again')
    await fence.put(grant(10), 'register', 'ten')
    await expect(fence.put(grant(9), 'register', 'late')).rejects.toThrow(StaleTokenError)
    await expect(fence.put(grant(10, 'b'), 'register', 'twin')).rejects.toMatchObject({ token: 10, admitted: 10 })
    await expect(fence.delete(grant(9), 'register')).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: 10 })
    await etcdctl(server.url, 'put', 'plain', 'ten')
    await etcdctl(server.url, 'put', 'plain', 'late') // the control: nothing stops an old holder here
    expect([await value('register'), await value('plain')]).toEqual(['ten', 'late'])
    await fence.delete(grant(11), 'register')
    expect(await value('register')).toBe('')
  })

  it('G7: tokens are compared as numbers, and resources are apart', async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    for (const token of [9, 10, 99, 100, Number.MAX_SAFE_INTEGER]) {
      await fence.put(grant(token), 'n', String(token), { resource: 'numbers' })
    }
    await expect(fence.put(grant(1e15), 'n', 'late', { resource: 'numbers' })).rejects.toThrow(StaleTokenError)
    await fence.put(grant(1), 'n', 'other', { resource: 'others' })
    for (const wrong of [0, 1.5, '7', undefined]) {
      await expect(fence.put({ ...grant(1), token: wrong as number }, 'n', 'x')).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
      })
    }
  })

  it("G7: the application's transaction keeps its own result", async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    const write = (expected: string) => ({
      compare: [{ key: base64('state'), target: 'VALUE', result: 'EQUAL', value: base64(expected) }],
      success: [{ request_put: { key: base64('state'), value: base64('done') } }],
      failure: [{ request_range: { key: base64('state') } }],
    })
    await fence.put(grant(20), 'state', 'open', { resource: 'own' })
    const missed = await fence.transaction(grant(20), write('closed'), { resource: 'own' })
    expect(missed).toMatchObject({ succeeded: false, responses: [{ response_range: { count: '1' } }] })
    expect(await fence.transaction(grant(20), write('open'), { resource: 'own' })).toMatchObject({ succeeded: true })
    const body = fence.statement(grant(19), write('done'), { resource: 'own' })
    const answer = await postToGateway(server.url, '/v3/kv/txn', body)
    expect(() => fence.verify(grant(19), answer, { resource: 'own' })).toThrow(StaleTokenError)
  })

  it('G7: an invalid transaction is refused before sending, and an invalid response is an argument error', async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    await expect(fence.put(grant(1), 'key', 7 as never)).rejects.toThrow(/^value must be a string/)
    for (const none of [undefined, null, 'put', { success: {} }]) {
      expect(() => fence.statement(grant(1), none as never)).toThrow(/^txn must be a transaction/)
      await expect(fence.transaction(grant(1), none as never)).rejects.toMatchObject({ option: 'txn' })
    }
    for (const none of [undefined, null, {}, { succeeded: true }, { error: 'etcdserver: no leader', code: 14 }])
      expect(() => fence.verify(grant(1), none)).toThrow(/^answer must be the parsed JSON response/)
    // A transaction without writes is valid, and is admitted.
    const answer = await postToGateway(server.url, '/v3/kv/txn', fence.statement(grant(1), {}, { resource: 'empty' }))
    expect(fence.verify(grant(1), answer, { resource: 'empty' })).toEqual({ succeeded: true, responses: [] })
  })

  it('a transaction whose answer is lost runs once, though there is another endpoint', async () => {
    const proxy = await tcpProxy({ port: server.port })
    const endpoints = [`http://127.0.0.1:${proxy.port}`, server.url]
    /** As of a connection whose route has gone while the answer was on its way. */
    const unreachable = async (...given: Parameters<typeof fetch>) => {
      await fetch(...given)
      const cause = Object.assign(new Error('read EHOSTUNREACH'), { code: 'EHOSTUNREACH', syscall: 'read' })
      throw new TypeError('fetch failed', { cause })
    }
    for (const more of [{}, { fetch: unreachable as EtcdFetch }]) {
      // The first request chooses the endpoint that answers first. That must be the proxy, before it loses replies.
      let isChoosing = true
      const send: EtcdFetch = more.fetch ?? fetch
      const fence = etcdFence({
        endpoints,
        fetch: (url, init) =>
          isChoosing && url.startsWith(`${server.url}/`) ? Promise.reject(new Error('not yet')) : send(url, init),
      })
      await fence.put(grant(30), 'first', '0', { resource: 'first' }).catch(() => {})
      isChoosing = false
      const before = await versionOf('paid')
      const { bytesSwallowed } = proxy.counts
      if (more.fetch === undefined) proxy.swallowReplies()
      const reported = fence.put(grant(30), 'paid', '100', { resource: 'paid' }).catch((error: unknown) => error)
      await waitUntil('the payment', async () => (await versionOf('paid')) > before)
      if (more.fetch === undefined) {
        await waitUntil('a reply that is lost', () => proxy.counts.bytesSwallowed > bytesSwallowed)
        proxy.heal()
      }
      expect(await reported).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
      expect(await versionOf('paid')).toBe(before + 1)
    }
    await proxy.close()
  })

  it('when etcd is out of space, the outcome is unknown for a fenced write, and none for an acquire', async () => {
    const full = await EtcdServer.start(['--unsafe-no-fsync', '--quota-backend-bytes', '1'])
    onTestFinished(() => full.stop())
    const message = expect.stringContaining('database space exceeded')
    const write = etcdFence({ endpoints: [full.url] }).put(grant(1), 'register', 'one')
    await expect(write).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', message })

    const store = etcdStore({ endpoints: [full.url] })
    onTestFinished(() => store.close())
    const acquire = store.acquire({ key: 'report', claim: 'a', holder: 'h', ttlMs: 600_000 })
    await expect(acquire).rejects.toMatchObject({ outcome: 'none', message })
  })

  it('G1: a commit that depends on still holding', async () => {
    const store = etcdStore({ endpoints: [server.url] })
    const fence = etcdFence({ endpoints: [server.url] })
    const request = { key: 'owned', claim: 'a', holder: 'h', ttlMs: 10_000 }
    const first = await store.acquire(request)
    const held = { key: 'owned', claim: 'a', holder: 'h', token: first.token }
    const commit = (one: typeof held) =>
      postToGateway(server.url, '/v3/kv/txn', {
        compare: fence.whileHeld(one),
        success: [{ request_put: { key: base64('owned data'), value: base64(one.claim) } }],
      })
    expect(await commit(held)).toMatchObject({ succeeded: true })
    expect(await store.renew([{ key: 'owned', claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await commit(held)).toMatchObject({ succeeded: true }) // a renewal changes no token
    expect((await commit({ ...held, token: held.token - 1 })).succeeded).toBeUndefined()
    await store.release(held)
    expect((await commit(held)).succeeded).toBeUndefined()
    await store.acquire({ ...request, claim: 'b' })
    expect((await commit(held)).succeeded).toBeUndefined()
    await store.close()
  })
})
