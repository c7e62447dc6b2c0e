// Faults of one etcd server behind a proxy: lost responses, expiry under a hung holder, and broken watches.
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { LeaseLostError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { Gateway } from '../../../../src/stores/etcd/driver/gateway.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, etcdctl, postToGateway } from '../../../servers/etcd.js'
import { freePort } from '../../../servers/ports.js'
import { createSkippingClock } from '../../../servers/skipping-clock.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { countAbortListeners } from '../../shared/watches/signals.js'
import { FIRST_CALL_OPTIONS } from '../first-endpoint.js'
import { enqueueNaiveWaiter } from './naive.js'

const HOUR_MS = 3_600_000

describe('etcd behind a proxy', () => {
  let server: EtcdServer
  let proxy: TcpProxy
  let far: LeaseStore
  let near: LeaseStore
  let keys = 0
  const fresh = () => `key ${keys++}`
  const request = (key: string, claim: string, more = {}) => ({
    key,
    claim,
    holder: `of ${claim}`,
    ttlMs: HOUR_MS,
    ...more,
  })
  const grant = (key: string, claim: string) => ({ key, claim, holder: `of ${claim}`, token: 1 })
  const failed = (work: Promise<unknown>) =>
    work.then(
      () => undefined,
      (error: unknown) => error,
    )

  beforeAll(async () => {
    server = await EtcdServer.start()
    proxy = await tcpProxy({ port: server.port })
    far = etcdStore({ endpoints: [server.url] })
    near = etcdStore({ endpoints: [`http://127.0.0.1:${proxy.port}`] })
  })
  afterEach(() => proxy?.heal())
  afterAll(async () => {
    await near?.close()
    await far?.close()
    await proxy?.close()
    await server?.stop()
  })

  /** Lets a request be applied and drops its response. Returns the caller's result. */
  async function replyLost(work: () => Promise<unknown>, applied: () => Promise<unknown>) {
    const swallowed = proxy.counts.bytesSwallowed
    proxy.swallowReplies()
    const reported = failed(work())
    await waitUntil('it was applied', applied)
    await waitUntil('a reply that is lost', () => proxy.counts.bytesSwallowed > swallowed)
    proxy.heal()
    expect(await reported).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  }

  it('each operation whose response is lost has an unknown outcome, and its retry finds the result', async () => {
    const key = fresh()
    const warm = [fresh(), fresh(), fresh()]
    for (const one of warm) await near.acquire(request(one, 'warm'))
    for (const one of warm) await near.release(grant(one, 'warm')) // etcd leases are at hand, and one for what ended
    await replyLost(
      () => near.acquire(request(key, 'a')),
      () => far.inspect(key),
    )
    const token = (await far.inspect(key))?.token
    expect(await near.acquire(request(key, 'a'))).toMatchObject({ is: 'granted', token })

    await replyLost(
      () => near.acquire(request(key, 'b', { replaces: 'a' })),
      async () => (await far.inspect(key))?.claim === 'b',
    )
    const again = await near.acquire(request(key, 'b', { replaces: 'a' }))
    expect(again).toMatchObject({ is: 'granted', replaced: true })
    expect(again.token).toBeGreaterThan(token ?? 0)

    const lease = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })) as {
      kvs: { lease: string }[]
    }
    const left = async () => (await postToGateway(server.url, '/v3/lease/timetolive', { ID: lease.kvs[0]?.lease })).TTL
    const before = Number(await left())
    // The renewal shows only until the time has fallen as low again.
    await waitUntil('three seconds to pass', async () => Number(await left()) <= before - 3)
    const low = Number(await left())
    await replyLost(
      () => near.renew([{ key, claim: 'b', ttlMs: HOUR_MS }]),
      async () => Number(await left()) > low,
    )
    expect(await near.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])

    await replyLost(
      () => near.release(grant(key, 'b')),
      async () => (await far.inspect(key))?.state === 'free',
    )
    expect(await near.release(grant(key, 'b'))).toEqual({ is: 'released' })

    await near.acquire(request(key, 'c'))
    await replyLost(
      () => near.withdraw(key, 'c'),
      async () => (await far.inspect(key))?.state === 'free',
    )
    await near.withdraw(key, 'c')
    expect(await near.acquire(request(key, 'c'))).toMatchObject({ is: 'held', because: 'ended' })
  })

  it('an inspection whose answer was lost is sent again by the store, and a revocation can be by its caller', async () => {
    let lose = () => {}
    const store = etcdStore({
      endpoints: [`http://127.0.0.1:${proxy.port}`],
      fetch: (url, init) => {
        if (init.body.includes('"compare"')) lose() // not of what a revocation reads before
        return fetch(url, init)
      },
    })
    const key = fresh()
    const { token } = await far.acquire(request(key, 'a'))
    const inspected = proxy.counts.bytesSwallowed
    proxy.swallowReplies()
    const found = store.inspect(key)
    await waitUntil('a reply that is lost', () => proxy.counts.bytesSwallowed > inspected)
    proxy.heal()
    expect(await found).toMatchObject({ state: 'held', claim: 'a', token })

    for (const force of [false, true]) {
      const swallowed = proxy.counts.bytesSwallowed
      lose = proxy.swallowReplies.bind(proxy)
      const reported = failed(store.revoke(key, { force }))
      await waitUntil('it was applied', async () => {
        const at = await far.inspect(key)
        return force ? at?.state === 'free' : at?.revoked
      })
      await waitUntil('a reply that is lost', () => proxy.counts.bytesSwallowed > swallowed)
      lose = () => {}
      proxy.heal()
      expect(await reported).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
      const again = await store.revoke(key, { force })
      if (force) expect(again).toBeNull()
      else expect(again).toMatchObject({ claim: 'a', revoked: true })
    }
    expect(await far.acquire(request(key, 'a'))).toMatchObject({ is: 'held', because: 'ended' })
    await store.close()
  })

  it('G13: no connection is outcome none; a hung server is unknown, within the time that was given', async () => {
    const closed = `http://127.0.0.1:${await freePort()}`
    const unreachable = etcdStore({ endpoints: [closed] })
    expect(await failed(unreachable.acquire(request('x', 'a')))).toMatchObject({ outcome: 'none' })
    const second = etcdStore({ endpoints: [closed, server.url] })
    expect(await second.acquire(request(fresh(), 'a'))).toMatchObject({ is: 'granted' })
    const clock = createSkippingClock()
    let isHung = false
    const store = etcdStore({
      endpoints: [`http://127.0.0.1:${proxy.port}`],
      clock,
      fetch(url, init) {
        if (isHung) clock.skip(30_000)
        return fetch(url, init)
      },
    })
    await store.withdraw(fresh(), 'a') // the etcd lease for what ended is at hand
    proxy.hang()
    isHung = true
    const error = await failed(store.release(grant(fresh(), 'a'), { timeoutMs: 30_000 }))
    await store.close()
    expect(error).toBeInstanceOf(StoreError)
    expect(error).toMatchObject({ outcome: 'unknown' })
  })

  it('a holder whose server hangs stops at its deadline; another gets in after the ttl, and the late renewal is lost', async () => {
    const client = createLeases({ store: near, closeStore: false })
    const key = fresh()
    const lease = await client.acquire(key, { ttlMs: 3_000, marginMs: 500, waitMs: 30_000 })
    proxy.hang()
    await waitUntil('the loss', () => lease.signal.aborted)
    expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    const next = await waitUntil('the next holder', async () => {
      const answer = await far.acquire(request(key, 'next'))
      return answer.is === 'granted' ? answer : undefined
    })
    expect(next.token).toBeGreaterThan(lease.token)
    proxy.heal()
    const late = await near.renew([{ key, claim: lease.grant.claim, ttlMs: 3_000 }])
    expect(late).toMatchObject([{ is: 'lost' }])
    expect(await far.inspect(key)).toMatchObject({ claim: 'next' })
    await client.close().catch(() => {})
  })

  it('an etcd lease that is revoked under its holder is a loss at the next renewal, and the next acquire makes a new one', async () => {
    const client = createLeases({ store: far, closeStore: false })
    const key = fresh()
    const lease = await client.acquire(key, { ttlMs: 30_000 })
    const { kvs } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })) as {
      kvs: { lease: string }[]
    }
    await postToGateway(server.url, '/v3/lease/revoke', { ID: kvs[0]?.lease })
    await expect(lease.renew()).rejects.toMatchObject({ reason: 'expired' })
    expect(lease.signal.reason).toBeInstanceOf(LeaseLostError)
    const next = await client.acquire(key)
    expect(next.token).toBeGreaterThan(lease.token)
    await next.release()
    await client.close()
  })

  it('G13: a page from a proxy is reported, with an unknown outcome', async () => {
    let isPage = false
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        const response = await fetch(url, init)
        return isPage ? { status: 200, body: null, text: async () => '<html>Log in</html>' } : response
      },
    })
    const key = fresh()
    await store.acquire(request(key, 'a', { shares: true }))
    isPage = true
    const reported = { code: 'STORE_ERROR', outcome: 'unknown', message: expect.stringMatching(/not JSON.*Log in/) }
    const others = [fresh(), fresh()]
    const together = others.map((one) => failed(store.acquire(request(one, 'a', { shares: true }))))
    for (const error of await Promise.all(together)) expect(error).toMatchObject(reported)
    expect(await failed(store.inspect(key))).toMatchObject(reported)
    expect(await failed(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))).toMatchObject({ code: 'STORE_ERROR' })
    await store.close()
  })

  it('a value that Holdfast did not write is left alone, reported, and ends a wait', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'foreign/' })
    const client = createLeases({ store })
    for (const value of ['text', 'null', '5']) {
      const key = fresh()
      await etcdctl(server.url, 'put', `foreign/r/${key}`, value)
      await etcdctl(server.url, 'put', `foreign/h/${key}`, 'text')
      expect(await failed(client.acquire(key, { waitMs: Number.POSITIVE_INFINITY }))).toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
        permanent: true,
        message: expect.stringMatching(/did not write/),
      })
      expect(await etcdctl(server.url, 'get', '--print-value-only', `foreign/r/${key}`)).toBe(value)
    }
    await client.close()
  })

  it('a store with a non-ASCII prefix reports the id of its server', async () => {
    const store = etcdStore({ endpoints: [server.url], prefix: 'замки/' })
    expect(await store.acquire(request('ключ', 'a'))).toMatchObject({ is: 'granted' })
    expect(await store.serverId()).toBe(await far.serverId?.())
    await store.close()
  })

  it('a pooled etcd lease that has disappeared is not reused', async () => {
    const store = etcdStore({ endpoints: [server.url] })
    const key = fresh()
    await store.acquire(request(key, 'a'))
    const { leases } = (await postToGateway(server.url, '/v3/lease/leases', {})) as { leases: { ID: string }[] }
    await store.release(grant(key, 'a'))
    for (const { ID } of leases) await postToGateway(server.url, '/v3/lease/revoke', { ID })
    expect(await store.acquire(request(key, 'b'))).toMatchObject({ is: 'granted' })
    expect(await store.renew([{ key, claim: 'b', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release(grant(key, 'b'))).toEqual({ is: 'released' })
    await store.close()
  })

  it.concurrent('a waiter whose queue entry is gone queues again, and gets a live lease after waiting longer than a ttl', async () => {
    const client = createLeases({ store: far, closeStore: false })
    const key = fresh()
    await far.acquire(request(key, 'holder'))
    const waiting = client.acquire(key, { ttlMs: 6_000, renewEveryMs: 1_000, callTimeoutMs: 4_300, waitMs: 60_000 })
    await waitUntil('a queue entry', async () => (await far.inspect(key))?.waiters.length === 1)
    const line = { key: btoa(`holdfast/h/${key}\0`), range_end: btoa(`holdfast/h/${key}\x01`) }
    await postToGateway(server.url, '/v3/kv/deleterange', line)
    await waitUntil('the place again', async () => (await far.inspect(key))?.waiters.length === 1)
    await realSleep(12_000) // two ttls of the waiter
    await far.release(grant(key, 'holder'))
    const lease = await waiting
    await lease.renew()
    expect(lease.held).toBe(true)
    await lease.release()
    await client.close()
  })

  it.concurrent('negative control: a naive waiter whose etcd lease has expired acquires without holding a key', async () => {
    const name = fresh()
    const holder = await enqueueNaiveWaiter(server.url, name, 120_000)
    expect(await holder.waitUntilFirst()).toBe('in')
    const waiter = await enqueueNaiveWaiter(server.url, name, 4_000)
    const entered = waiter.waitUntilFirst()
    await waitUntil('the end of its etcd lease', async () => !(await waiter.isQueued()))
    await holder.leave()
    expect(await entered).toBe('in')
    const third = await enqueueNaiveWaiter(server.url, name, 120_000)
    expect(await third.waitUntilFirst()).toBe('in') // two holders at once
  })

  it.concurrent('streams that end at once are reopened with backoff, and reads wake the waiter', async () => {
    let asked = 0
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        asked++
        const response = await fetch(url, init)
        if (!url.endsWith('/v3/watch')) return response
        await response.body?.cancel()
        return { status: response.status, body: null, text: async () => '' }
      },
    })
    const key = fresh()
    await far.acquire(request(key, 'a'))
    const ending = new AbortController()
    let wakeUps = 0
    const watching = (async () => {
      for await (const _ of store.watch(key, { claim: 'b', signal: ending.signal })) wakeUps++
    })()
    await realSleep(3_000)
    expect(asked).toBeLessThan(30)
    expect(wakeUps).toBe(0)
    await far.release(grant(key, 'a'))
    await waitUntil('a wake-up', () => wakeUps > 0)
    ending.abort()
    await watching
    await store.close()
  })

  it.concurrent.each([200, 500, 999, 1_001, 1_500])(
    'a ttl of %i ms lasts at least so long, and never less',
    async (ttlMs) => {
      const key = fresh()
      const sentMs = performance.now()
      const answer = await far.acquire(request(key, 'a', { ttlMs }))
      expect(answer).toMatchObject({ is: 'granted' })
      const { ttlMs: granted } = answer as { ttlMs: number }
      expect(granted).toBeGreaterThanOrEqual(ttlMs)
      await waitUntil('the end of the ttl', async () => (await far.acquire(request(key, 'b'))).is === 'granted')
      expect(performance.now() - sentMs).toBeGreaterThanOrEqual(ttlMs)
    },
  )

  it('a compaction, and a stream that broke, lose no wake-up', async () => {
    const key = fresh()
    await far.acquire(request(key, 'a'))
    const ending = new AbortController()
    let wakeUps = 0
    const watching = (async () => {
      for await (const _ of near.watch?.(key, { claim: 'b', signal: ending.signal }) ?? []) wakeUps++
    })()
    await waitUntil('the stream', () => proxy.counts.open > 0)
    proxy.refuse()
    proxy.cut()
    await far.release(grant(key, 'a'))
    for (let i = 0; i < 5; i++) await etcdctl(server.url, 'put', 'noise', String(i))
    const { header } = (await postToGateway(server.url, '/v3/kv/range', { key: btoa('noise') })) as {
      header: { revision: string }
    }
    await etcdctl(server.url, 'compact', header.revision)
    proxy.heal()
    await waitUntil('a wake-up', () => wakeUps > 0)
    ending.abort()
    await watching
  })

  it('streams that break on a dead endpoint do not make the store leave the working one', async () => {
    const own = await tcpProxy({ port: server.port })
    const endpoints = [`http://127.0.0.1:${own.port}`, server.url]
    const gateway = new Gateway({ endpoints }, systemClock)
    await gateway.request('a read', '/kv/range', { key: btoa('x') }, gateway.createDeadline(FIRST_CALL_OPTIONS))
    const body = JSON.stringify({ create_request: { key: btoa('never written') } })
    let lines = 0
    const streams = Array.from({ length: 3 }, async () => {
      for await (const _ of gateway.stream('a watch', '/watch', body, new AbortController().signal)) lines++
    })
    const ends = Promise.allSettled(streams)
    await waitUntil('the streams', () => lines === 3)
    own.hang()
    const deadline = { deadlineMonoMs: systemClock.monoMs() + 300, signal: undefined }
    expect(await failed(gateway.request('a read', '/kv/range', { key: btoa('x') }, deadline))).toMatchObject({
      outcome: 'unknown',
    })
    expect(gateway.endpoint).toBe(`${server.url}/v3`)
    own.cut()
    expect((await ends).map(({ status }) => status)).toEqual(['rejected', 'rejected', 'rejected'])
    expect(gateway.endpoint).toBe(`${server.url}/v3`)
    gateway.close()
    await own.close()
  })

  it('an ended stream removes its abort listener, and closing the store ends open streams', async () => {
    const gateway = new Gateway({ endpoints: [server.url] }, systemClock)
    const body = JSON.stringify({ create_request: { key: btoa('never written') } })
    const { signal } = new AbortController()
    for (let i = 0; i < 3; i++) {
      for await (const line of gateway.stream('a watch', '/watch', body, signal)) {
        expect(line).toMatchObject({ result: { created: true } })
        break
      }
    }
    expect(countAbortListeners(signal)).toBe(0)
    let lines = 0
    const open = (async () => {
      for await (const _ of gateway.stream('a watch', '/watch', body, signal)) lines++
    })()
    await waitUntil('the stream', () => lines > 0)
    gateway.close()
    await open
    expect(countAbortListeners(signal)).toBe(0)
  })

  it('renewals that overlap are all renewed, and shorten nothing', async () => {
    const key = fresh()
    await far.acquire(request(key, 'a', { ttlMs: 50_000 }))
    const outcomes = await Promise.all(
      [600_000, 50_000, 300_000, 600_000].map((ttlMs) => far.renew([{ key, claim: 'a', ttlMs }])),
    )
    expect(outcomes.flat().map(({ is }) => is)).toEqual(['renewed', 'renewed', 'renewed', 'renewed'])
    expect((await far.inspect(key))?.remainingMs).toBeGreaterThan(500_000)
  })

  it('a thousand leases are renewed by few requests, each with an outcome of its own', async () => {
    const store = etcdStore({
      endpoints: [server.url],
      fetch: (url, init) => {
        sent++
        return fetch(url, init)
      },
    })
    let sent = 0
    const many = Array.from({ length: 1_000 }, () => fresh())
    for (let first = 0; first < many.length; first += 50) {
      await Promise.all(many.slice(first, first + 50).map((key) => store.acquire(request(key, 'a'))))
    }
    await far.revoke(many[3] ?? '')
    await far.withdraw(many[7] ?? '', 'a')
    sent = 0
    const outcomes = await store.renew(
      many.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })),
      { timeoutMs: 30_000 },
    )
    expect(sent).toBeLessThan(60)
    expect(outcomes.map((one) => (one.is === 'lost' ? one.reason : one.is)).filter((is) => is !== 'renewed')).toEqual([
      'revoked',
      'released',
    ])
    await store.close()
  })
})

describe('options', () => {
  it.each([
    [{}, 'endpoints'],
    [{ endpoints: [] }, 'endpoints'],
    [{ endpoints: ['127.0.0.1:2379'] }, 'endpoints'],
    [{ endpoints: ['http://u:p@h:1'] }, 'endpoints'],
    [{ endpoints: ['http://h:99999'] }, 'endpoints'],
    [{ endpoints: ['http://a b:1'] }, 'endpoints'],
    [{ endpoints: ['http://h:1'], user: 'x' }, 'user'],
    [{ endpoints: ['http://h:1'], user: 7, password: 'x' }, 'user'],
    [{ endpoints: ['http://h:1'], user: 'x', password: 7 }, 'password'],
    [{ endpoints: ['http://h:1'], prefix: '' }, 'prefix'],
    [{ endpoints: ['http://h:1'], endedRetentionMs: -1 }, 'endedRetentionMs'],
    [{ endpoints: ['http://h:1'], fetch: 7 }, 'fetch'],
  ])('%j is refused, naming %s', (options, option) => {
    expect(() => etcdStore(options as never)).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT', option }))
  })
})
