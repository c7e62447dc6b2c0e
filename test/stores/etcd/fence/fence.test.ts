// The fence on a real etcd rejects stale writes that an unfenced client would apply. A prefix such as G7 in a title
// names a guarantee in docs/guarantees.md.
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

  const makeGrant = (token: number, claim = 'a') => ({ key: 'invoice', token, claim, holder: 'h' })
  const base64 = (text: string) => btoa(text)
  const readValue = (key: string) => etcdctl(server.url, 'get', '--print-value-only', key)

  /** In etcd, the version of a key is the number of times that it has been written. */
  const countWrites = async (key: string) => {
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: base64(key) })) as {
      kvs?: { version: string }[]
    }
    return Number(kvs?.[0]?.version ?? 0)
  }

  it('G7: admits a higher token or the same grant, and rejects a lower token or the same one with another claim', async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    await fence.put(makeGrant(9), 'register', 'nine')
    await fence.put(makeGrant(9), 'register', 'nine again')
    await fence.put(makeGrant(10), 'register', 'ten')

    await expect(fence.put(makeGrant(9), 'register', 'late')).rejects.toThrow(StaleTokenError)
    await expect(fence.put(makeGrant(10, 'b'), 'register', 'twin')).rejects.toMatchObject({ token: 10, admitted: 10 })
    await expect(fence.delete(makeGrant(9), 'register')).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: 10 })

    // Negative control: without a fence, the stale write wins.
    await etcdctl(server.url, 'put', 'plain', 'ten')
    await etcdctl(server.url, 'put', 'plain', 'late')
    expect(await readValue('register')).toBe('ten')
    expect(await readValue('plain')).toBe('late')

    await fence.delete(makeGrant(11), 'register')
    expect(await readValue('register')).toBe('')
  })

  it('G7: tokens are compared as numbers, separately for each resource, and must be positive integers', async () => {
    const fence = etcdFence({ endpoints: [server.url] })

    // etcd compares values as bytes, so without padding "10" would be lower than "9".
    for (const token of [9, 10, 99, 100, Number.MAX_SAFE_INTEGER]) {
      await fence.put(makeGrant(token), 'n', String(token), { resource: 'numbers' })
    }
    await expect(fence.put(makeGrant(1e15), 'n', 'late', { resource: 'numbers' })).rejects.toThrow(StaleTokenError)

    await fence.put(makeGrant(1), 'n', 'other', { resource: 'others' })

    for (const invalidToken of [0, 1.5, '7', undefined]) {
      await expect(fence.put({ ...makeGrant(1), token: invalidToken as number }, 'n', 'x')).rejects.toMatchObject({
        code: 'INVALID_ARGUMENT',
      })
    }
  })

  it("G7: a fenced transaction returns the result of the application's comparison, unless its token is stale", async () => {
    const fence = etcdFence({ endpoints: [server.url] })
    const finishIfStateIs = (expectedState: string) => ({
      compare: [{ key: base64('state'), target: 'VALUE', result: 'EQUAL', value: base64(expectedState) }],
      success: [{ request_put: { key: base64('state'), value: base64('done') } }],
      failure: [{ request_range: { key: base64('state') } }],
    })
    await fence.put(makeGrant(20), 'state', 'open', { resource: 'own' })

    const mismatch = await fence.transaction(makeGrant(20), finishIfStateIs('closed'), { resource: 'own' })
    expect(mismatch).toMatchObject({ succeeded: false, responses: [{ response_range: { count: '1' } }] })

    const match = await fence.transaction(makeGrant(20), finishIfStateIs('open'), { resource: 'own' })
    expect(match).toMatchObject({ succeeded: true })

    // The application's comparison would succeed, but the token is stale.
    const staleBody = fence.statement(makeGrant(19), finishIfStateIs('done'), { resource: 'own' })
    const response = await postToGateway(server.url, '/v3/kv/txn', staleBody)
    expect(() => fence.verify(makeGrant(19), response, { resource: 'own' })).toThrow(StaleTokenError)
  })

  it('G7: an invalid value, transaction or response is rejected as an invalid argument', async () => {
    const fence = etcdFence({ endpoints: [server.url] })

    await expect(fence.put(makeGrant(1), 'key', 7 as never)).rejects.toThrow(/^value must be a string/)

    for (const invalidTxn of [undefined, null, 'put', { success: {} }]) {
      expect(() => fence.statement(makeGrant(1), invalidTxn as never)).toThrow(/^txn must be a transaction/)
      await expect(fence.transaction(makeGrant(1), invalidTxn as never)).rejects.toMatchObject({ option: 'txn' })
    }

    for (const invalidResponse of [
      undefined,
      null,
      {},
      { succeeded: true },
      { error: 'etcdserver: no leader', code: 14 },
    ])
      expect(() => fence.verify(makeGrant(1), invalidResponse)).toThrow(/^answer must be the parsed JSON response/)

    // A transaction without writes is valid, and is admitted.
    const emptyBody = fence.statement(makeGrant(1), {}, { resource: 'empty' })
    const response = await postToGateway(server.url, '/v3/kv/txn', emptyBody)
    expect(fence.verify(makeGrant(1), response, { resource: 'empty' })).toEqual({ succeeded: true, responses: [] })
  })

  it('a write whose response is lost has an unknown outcome, and is not resent to the next endpoint', async () => {
    const proxy = await tcpProxy({ port: server.port })
    const endpoints = [`http://127.0.0.1:${proxy.port}`, server.url]
    /** Delivers the request, and then fails as if the route to the server had vanished before the response arrived. */
    const fetchThenLoseRoute = async (...args: Parameters<typeof fetch>) => {
      await fetch(...args)
      const cause = Object.assign(new Error('read EHOSTUNREACH'), { code: 'EHOSTUNREACH', syscall: 'read' })
      throw new TypeError('fetch failed', { cause })
    }

    // The proxy drops the response in the first round, and the faulty `fetch` does so in the second.
    for (const fault of [{}, { fetch: fetchThenLoseRoute as EtcdFetch }]) {
      // The fence chooses the endpoint that responds first. Block the other one, so that it chooses the proxy.
      let isChoosingEndpoint = true
      const send: EtcdFetch = fault.fetch ?? fetch
      const fence = etcdFence({
        endpoints,
        fetch: (url, init) =>
          isChoosingEndpoint && url.startsWith(`${server.url}/`)
            ? Promise.reject(new Error('not yet'))
            : send(url, init),
      })
      await fence.put(makeGrant(30), 'first', '0', { resource: 'first' }).catch(() => {})
      isChoosingEndpoint = false

      const writesBefore = await countWrites('paid')
      const { bytesSwallowed } = proxy.counts
      if (fault.fetch === undefined) proxy.swallowReplies()
      const writeError = fence.put(makeGrant(30), 'paid', '100', { resource: 'paid' }).catch((error: unknown) => error)
      await waitUntil('the write to be applied', async () => (await countWrites('paid')) > writesBefore)
      if (fault.fetch === undefined) {
        await waitUntil('the response to be dropped', () => proxy.counts.bytesSwallowed > bytesSwallowed)
        proxy.heal() // Resets the connection that lost the response.
      }

      expect(await writeError).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
      expect(await countWrites('paid')).toBe(writesBefore + 1)
    }
    await proxy.close()
  })

  it('when etcd is out of space, the outcome is "unknown" for a fenced write, and "none" for an acquire', async () => {
    const fullServer = await EtcdServer.start(['--unsafe-no-fsync', '--quota-backend-bytes', '1'])
    onTestFinished(() => fullServer.stop())
    const message = expect.stringContaining('database space exceeded')

    // etcd can apply a write that exceeds its quota, and still respond with an error.
    const write = etcdFence({ endpoints: [fullServer.url] }).put(makeGrant(1), 'register', 'one')
    await expect(write).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', message })

    const store = etcdStore({ endpoints: [fullServer.url] })
    onTestFinished(() => store.close())
    const acquire = store.acquire({ key: 'report', claim: 'a', holder: 'h', ttlMs: 600_000 })
    await expect(acquire).rejects.toMatchObject({ outcome: 'none', message })
  })

  it('G1: a transaction with the whileHeld comparisons commits only while its grant holds the key', async () => {
    const store = etcdStore({ endpoints: [server.url] })
    const fence = etcdFence({ endpoints: [server.url] })
    const request = { key: 'owned', claim: 'a', holder: 'h', ttlMs: 10_000 }
    const granted = await store.acquire(request)
    const heldGrant = { key: 'owned', claim: 'a', holder: 'h', token: granted.token }
    const commitWhileHeld = (grant: typeof heldGrant) =>
      postToGateway(server.url, '/v3/kv/txn', {
        compare: fence.whileHeld(grant),
        success: [{ request_put: { key: base64('owned data'), value: base64(grant.claim) } }],
      })

    expect(await commitWhileHeld(heldGrant)).toMatchObject({ succeeded: true })

    // A renewal does not change the token.
    expect(await store.renew([{ key: 'owned', claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await commitWhileHeld(heldGrant)).toMatchObject({ succeeded: true })

    // etcd omits `succeeded` when it is false.
    expect((await commitWhileHeld({ ...heldGrant, token: heldGrant.token - 1 })).succeeded).toBeUndefined()

    await store.release(heldGrant)
    expect((await commitWhileHeld(heldGrant)).succeeded).toBeUndefined()

    await store.acquire({ ...request, claim: 'b' })
    expect((await commitWhileHeld(heldGrant)).succeeded).toBeUndefined()
    await store.close()
  })
})
