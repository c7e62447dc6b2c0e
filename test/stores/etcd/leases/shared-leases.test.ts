// Keys that share an etcd lease must still expire, and be released and revoked, independently.
import { afterAll, assert, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { RenewRequest } from '../../../../src/protocol/contract.js'
import { type EtcdStore, etcdStore } from '../../../../src/stores/etcd/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createNaiveSharedLease } from './naive.js'

const TTL_MS = 4_000

describe.concurrent('etcd leases that are shared', () => {
  let server: EtcdServer
  const proxies: TcpProxy[] = []
  let keys = 0
  const fresh = () => `shared ${keys++}`
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(async () => {
    for (const proxy of proxies) await proxy.close()
    await server?.stop()
  })

  /** The etcd lease on which a key is; undefined when the key is free. */
  async function etcdLeaseOf(key: string): Promise<string | undefined> {
    const answer = await postToGateway(server.url, '/v3/kv/range', { key: btoa(`holdfast/h/${key}`) })
    return (answer as { kvs?: { lease: string }[] }).kvs?.[0]?.lease
  }
  async function between(): Promise<TcpProxy> {
    const proxy = await tcpProxy({ port: server.port })
    proxies.push(proxy)
    return proxy
  }
  const open = (port = server.port) => etcdStore({ endpoints: [`http://127.0.0.1:${port}`] })
  const ask = (key: string, claim: string) => ({ key, claim, holder: 'h', ttlMs: TTL_MS, shares: true })

  /** Renews until the condition holds. A connection that was cut may cost an answer. */
  const renewUntil = (what: string, store: EtcdStore, one: RenewRequest, condition: () => Promise<boolean>) =>
    waitUntil(what, async () => {
      const [outcome] = await store.renew([one]).catch(() => [])
      if (outcome?.is === 'lost') throw new Error(`${one.key} was lost: ${outcome.reason}`)
      return await condition()
    })

  it('automatically renewed leases share an etcd lease; limited and unrenewed ones do not', async () => {
    const client = createLeases({ store: open() })
    const [a, b, byHand, limited] = [fresh(), fresh(), fresh(), fresh()]
    const leases = await Promise.all([
      client.acquire(a),
      client.acquire(b),
      client.acquire(byHand, { renew: false }),
      client.acquire(limited, { maxHoldMs: 60_000 }),
    ])
    const ids = await Promise.all([a, b, byHand, limited].map(etcdLeaseOf))
    expect(ids[0]).toBe(ids[1])
    expect(new Set(ids).size).toBe(3)
    for (const lease of leases) await lease.release()
    await client.close()
  })

  it('renewing 1,000 leases takes one keep-alive and one read per 128', async () => {
    const sent: string[] = []
    const store = etcdStore({
      endpoints: [server.url],
      fetch: (url, init) => {
        sent.push(new URL(url).pathname)
        return fetch(url, init)
      },
    })
    const many = Array.from({ length: 1_000 }, () => ({ ...ask(fresh(), 'a'), ttlMs: 60_000 }))
    for (let first = 0; first < many.length; first += 100) {
      await Promise.all(many.slice(first, first + 100).map((one) => store.acquire(one)))
    }
    expect(sent.filter((path) => path === '/v3/lease/grant').length).toBeLessThan(5)
    sent.length = 0
    const outcomes = await store.renew(many, { timeoutMs: 30_000 })
    expect(outcomes.every(({ is }) => is === 'renewed')).toBe(true)
    expect(sent.length).toBeLessThan(12)
    await store.renew(many, { timeoutMs: 30_000 })
    expect(sent.filter((path) => path === '/v3/lease/keepalive').length).toBeLessThan(2) // it lasts for the second, too
    await store.close()
  })

  it('releasing or revoking a key leaves the other keys of its etcd lease', async () => {
    const store = open()
    const [ended, revoked, stays] = [fresh(), fresh(), fresh()]
    for (const key of [ended, revoked, stays]) await store.acquire(ask(key, 'a'))
    const before = await etcdLeaseOf(stays)
    await store.release({ key: ended, claim: 'a', token: 1, holder: 'h' })
    await store.revoke(revoked)
    const outcomes = await store.renew([ended, revoked, stays].map((key) => ask(key, 'a')))
    expect(outcomes).toMatchObject([
      { is: 'lost', reason: 'released' },
      { is: 'lost', reason: 'revoked' },
      { is: 'renewed' },
    ])
    const isOver = async () => (await etcdLeaseOf(revoked)) === undefined
    await renewUntil('the end of the ttl that was revoked', store, ask(stays, 'a'), isOver)
    expect(await etcdLeaseOf(stays)).toBe(before) // The etcd lease was not retired.
    await store.close()
  })

  it('after an unconfirmed release the other keys move to a new etcd lease, and the key expires after its ttl', async () => {
    const proxy = await between()
    const store = open(proxy.port)
    const [doubtful, stays] = [fresh(), fresh()]
    for (const key of [doubtful, stays]) await store.acquire(ask(key, 'a'))
    await store.withdraw(fresh(), 'a') // the etcd lease for what ended is at hand
    const before = await etcdLeaseOf(stays)
    proxy.hang()
    const error = await store
      .release({ key: doubtful, claim: 'a', token: 1, holder: 'h' }, { timeoutMs: 300 })
      .catch((thrown) => thrown)
    expect(error).toMatchObject({ outcome: 'unknown' })
    proxy.cut()
    proxy.heal()
    const stay = ask(stays, 'a')
    await waitUntil('a renewal', () => store.renew([stay]).catch(() => undefined)) // of a connection that was cut
    expect(await etcdLeaseOf(stays)).not.toBe(before)
    expect(await etcdLeaseOf(doubtful)).toBe(before)
    await renewUntil('the end of the ttl', store, stay, async () => (await etcdLeaseOf(doubtful)) === undefined)
    expect(await etcdLeaseOf(stays)).toBeDefined()
    await store.close()
  })

  it('an abandoned key lasts for its ttl and later expires, although other keys are renewed', async () => {
    const store = open()
    const [left, stays] = [fresh(), fresh()]
    const sinceMs = performance.now()
    for (const key of [left, stays]) await store.acquire(ask(key, 'a'))
    const plain = await createNaiveSharedLease(server.url, [fresh(), fresh()], TTL_MS)
    await renewUntil('the end of its ttl', store, ask(stays, 'a'), async () => {
      await plain.renew()
      return (await etcdLeaseOf(left)) === undefined
    })
    expect(performance.now() - sinceMs).toBeGreaterThan(TTL_MS)
    expect(await plain.countRemainingKeys()).toBe(2) // The abandoned key is kept for ever.
    await store.close()
  })

  it('a claim renewed by another process moves its key, and does not extend the keys of a dead process', async () => {
    const [first, second] = [open(), open()]
    const [passed, dead] = [fresh(), fresh()]
    for (const key of [passed, dead]) await first.acquire(ask(key, 'a'))
    await first.close() // the process is gone
    expect(await second.renew([ask(passed, 'a')])).toMatchObject([{ is: 'renewed' }])
    expect(await etcdLeaseOf(passed)).not.toBe(await etcdLeaseOf(dead))
    const isOver = async () => (await etcdLeaseOf(dead)) === undefined
    await renewUntil('the end of the dead', second, ask(passed, 'a'), isOver)
    await second.close()
  })

  it('a refusal in another process has an upper bound of the remaining time, which shrinks', async () => {
    const [holder, rival] = [open(), open()]
    const request = { ...ask(fresh(), 'a'), ttlMs: 600_000 }
    const sinceMs = performance.now()
    const grant = await holder.acquire(request)
    assert(grant.is === 'granted')
    await waitUntil('a shorter remaining time', async () => {
      const refusal = await rival.acquire({ ...request, claim: 'b' })
      assert(refusal.is === 'held')
      expect(refusal.remainingMs).toBeGreaterThanOrEqual(grant.ttlMs - (performance.now() - sinceMs))
      return refusal.remainingMs < grant.ttlMs - 1_000
    })
    await holder.close()
    await rival.close()
  })

  it('a renewal without sharing moves the key, and a renewal from another process does not shorten the lease', async () => {
    const [store, elsewhere] = [open(), open()]
    const [alone, stays] = [fresh(), fresh()]
    for (const key of [alone, stays]) await store.acquire({ ...ask(key, 'a'), ttlMs: 60_000 })
    expect(await store.renew([{ key: alone, claim: 'a', ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
    expect(await etcdLeaseOf(alone)).not.toBe(await etcdLeaseOf(stays))
    expect(await elsewhere.renew([ask(alone, 'a')])).toMatchObject([{ is: 'renewed' }])
    expect((await store.inspect(alone))?.remainingMs).toBeGreaterThan(30_000)
    await store.close()
    await elsewhere.close()
  })

  it('an acquire whose outcome is unknown leaves nothing on an etcd lease that others keep', async () => {
    let losesReply = false
    const store = etcdStore({
      endpoints: [server.url],
      async fetch(url, init) {
        const response = await fetch(url, init)
        if (losesReply && url.endsWith('/txn')) throw new TypeError('terminated')
        return response
      },
    })
    const [orphan, stays] = [fresh(), fresh()]
    await store.acquire(ask(stays, 'a'))
    losesReply = true
    const error = await store.acquire(ask(orphan, 'a')).catch((thrown) => thrown)
    expect(error).toMatchObject({ outcome: 'unknown' })
    losesReply = false
    expect(await etcdLeaseOf(orphan)).toBe(await etcdLeaseOf(stays))
    const isOver = async () => (await etcdLeaseOf(orphan)) === undefined
    await renewUntil('the end of the orphaned lease', store, ask(stays, 'a'), isOver)
    await store.close()
  })

  it('losing a shared etcd lease loses all its keys, and the next acquire creates a new one', async () => {
    const store = open()
    const both = [fresh(), fresh()].map((key) => ({ ...ask(key, 'a'), ttlMs: 600_000 }))
    for (const one of both) await store.acquire(one)
    await postToGateway(server.url, '/v3/lease/revoke', { ID: await etcdLeaseOf(both[0]?.key ?? '') })
    const lost = { is: 'lost', reason: 'expired' }
    expect(await store.renew(both)).toEqual([lost, lost])
    expect(await store.acquire(ask(both[0]?.key ?? '', 'b'))).toMatchObject({ is: 'granted' })
    await store.close()
  })
})
