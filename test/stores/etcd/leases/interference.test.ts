// What happens between the requests of one operation: time passes, etcd leases expire, others write, answers are spoilt.
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { buildNames } from '../../../../src/stores/etcd/leases/names.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { createLenientClock } from '../../shared/sql/timing.js'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS

let server: EtcdServer
beforeAll(async () => {
  server = await EtcdServer.start()
})
afterAll(() => server?.stop())

let keys = 0
const fresh = (more: { ttlMs?: number; shares?: boolean } = {}) => ({
  key: `key ${keys++}`,
  claim: 'a',
  holder: 'h',
  token: 1,
  ttlMs: HOUR_MS,
  ...more,
})

async function post(path: string, body: object) {
  const response = await fetch(`${server.url}/v3${path}`, { method: 'POST', body: JSON.stringify(body) })
  expect(response.status).toBe(200)
  return (await response.json()) as { kvs?: { key: string; lease?: string }[] }
}

type Interference = (send: () => Promise<Response>, body: string) => Promise<Response>

/** A store with a prefix of its own. `on` puts a function in the way of all later requests to a path. */
function open(prefix = `${keys++}/`) {
  const clock = createLenientClock()
  const interferences = new Map<string, Interference>()
  const paths: string[] = []
  const store = etcdStore({
    endpoints: [server.url],
    prefix,
    clock: { ...clock, wallMs: () => systemClock.wallMs() + Math.round(clock.monoMs() - systemClock.monoMs()) },
    fetch(url, init) {
      const path = url.slice(`${server.url}/v3`.length)
      const send = () => fetch(url, init)
      paths.push(path)
      return interferences.get(path)?.(send, init.body) ?? send()
    },
  })
  onTestFinished(() => store.close())
  const held = (key: string) => buildNames(prefix, key).held
  const etcdLeaseOf = async (key: string) => (await post('/kv/range', { key: held(key) })).kvs?.[0]?.lease
  return {
    store,
    held,
    etcdLeaseOf,
    skip: clock.skip,
    on: (path: string, interference: Interference = (send) => send()) => interferences.set(path, interference),
    count: (path: string) => paths.filter((one) => one === path).length,
    expire: async (key: string) => post('/lease/revoke', { ID: await etcdLeaseOf(key) }),
  }
}

const broken: Interference = () => Promise.reject(new Error('the connection broke'))

/** Sends the request, and changes the JSON of the answer. */
const spoilt =
  (change: (answer: Record<string, object>) => unknown): Interference =>
  async (send) =>
    Response.json(await change((await (await send()).json()) as Record<string, object>))

describe('the etcd lease of a released key', () => {
  async function released(ttlMs: number, idleMs: number) {
    const opened = open()
    const first = fresh({ ttlMs })
    await opened.store.acquire(first)
    const ID = await opened.etcdLeaseOf(first.key)
    await opened.store.release(first)
    opened.skip(idleMs)
    return { ...opened, ID, next: fresh({ ttlMs }) }
  }

  it.each([
    ['is kept alive and reused after a minute', 5 * MINUTE_MS, MINUTE_MS, true],
    ['is not reused after its ttl', 5 * MINUTE_MS, 6 * MINUTE_MS, false],
    ['is not reused after ten minutes, whatever its ttl', HOUR_MS, 11 * MINUTE_MS, false],
  ])('%s', async (_, ttlMs, idleMs, isReused) => {
    const { store, etcdLeaseOf, count, ID, next } = await released(ttlMs, idleMs)
    expect(await store.acquire(next)).toMatchObject({ is: 'granted' })
    expect([(await etcdLeaseOf(next.key)) === ID, count('/lease/keepalive')]).toEqual([isReused, Number(isReused)])
  })

  it('is replaced if the server no longer has it', async () => {
    const { store, ID, next } = await released(HOUR_MS, MINUTE_MS)
    await post('/lease/revoke', { ID })
    expect(await store.acquire(next)).toMatchObject({ is: 'granted' })
  })

  it('fails the next acquire with the outcome none if its keep-alive fails', async () => {
    const { store, on, next } = await released(HOUR_MS, MINUTE_MS)
    on('/lease/keepalive', broken)
    await expect(store.acquire(next)).rejects.toMatchObject({ outcome: 'none' })
  })

  it('G1: gives no grant if a new leader lets it expire right after the transaction', async () => {
    const { store, on, expire, next } = await released(HOUR_MS, MINUTE_MS)
    const afterElection = async (answer: Record<string, object>) => {
      on('/kv/txn')
      await expire(next.key)
      return { ...answer, header: { ...answer.header, raft_term: '99' } }
    }
    on('/kv/txn', spoilt(afterElection))
    await expect(store.acquire(next)).rejects.toThrow('was lost as soon as it was granted')
  })
})

describe('an acquire', () => {
  it('fails with the outcome none if its etcd lease is shorter than the ttl', async () => {
    const { store, on } = open()
    const shortened = spoilt((answer) => ({ ...answer, TTL: '1' }))
    on('/lease/grant', shortened)
    const message = expect.stringContaining('etcd did not grant a lease of')
    await expect(store.acquire(fresh())).rejects.toMatchObject({ outcome: 'none', message })
  })

  it('gives up after three etcd leases that were gone before its transaction', async () => {
    const { store, on, count } = open()
    const revoked = spoilt(async (answer) => (await post('/lease/revoke', { ID: answer.ID })) && answer)
    on('/lease/grant', revoked)
    await expect(store.acquire(fresh())).rejects.toThrow('requested lease not found')
    expect(count('/lease/grant')).toBe(3)
  })

  it('sends no transaction after its etcd lease has used up the timeout', async () => {
    const { store, on, count, skip } = open()
    on('/lease/grant', (send) => send().finally(() => skip(MINUTE_MS)))
    await expect(store.acquire(fresh())).rejects.toMatchObject({ outcome: 'none' })
    expect(count('/kv/txn')).toBe(0)
  })

  it('has an unknown outcome if the answer to its batch leaves it out', async () => {
    const { store, on } = open()
    const emptied = spoilt(({ header }) => ({ header }))
    on('/kv/txn', emptied)
    const results = await Promise.allSettled([1, 2].map(() => store.acquire(fresh({ shares: true }))))
    const reason = { outcome: 'unknown', message: expect.stringContaining('has no result for an acquire') }
    expect(results).toMatchObject([{ reason }, { reason }])
  })

  it('that fails to release the claim it replaces stops sharing the etcd lease of that claim', async () => {
    const { store, on, etcdLeaseOf } = open()
    const [old, next] = [fresh({ shares: true }), fresh({ shares: true })]
    await store.acquire(old)
    await open(store.prefix).store.acquire({ ...old, claim: 'waiter', queue: { pollMs: HOUR_MS } })
    let transactions = 0 // the handover, a read, and the release
    on('/kv/txn', (send, body) => (++transactions < 3 ? send() : broken(send, body)))
    await expect(store.acquire({ ...old, claim: 'b', replaces: 'a' })).rejects.toMatchObject({ outcome: 'unknown' })
    on('/kv/txn')
    await store.acquire(next)
    expect(await etcdLeaseOf(next.key)).not.toBe(await etcdLeaseOf(old.key))
  })
})

describe('a renewal', () => {
  it.each([
    ['an error', '{"error":{"message":"etcdserver: no leader"}}', 'no leader'],
    ['nothing', '', 'did not respond to every keep-alive'],
  ])('fails if its keep-alives are answered with %s', async (_, text, message) => {
    const { store, on } = open()
    const lease = fresh()
    await store.acquire(lease)
    on('/lease/keepalive', async () => new Response(text))
    await expect(store.renew([lease])).rejects.toThrow(message)
  })

  it('moves the key once its shared etcd lease is older than ten ttls', async () => {
    const { store, skip, etcdLeaseOf } = open()
    const lease = fresh({ shares: true })
    await store.acquire(lease)
    const first = await etcdLeaseOf(lease.key)
    const staysAfter = async (hours: number) => {
      skip(hours * HOUR_MS)
      expect(await store.renew([lease])).toMatchObject([{ is: 'renewed' }])
      return (await etcdLeaseOf(lease.key)) === first
    }
    expect([await staysAfter(9), await staysAfter(2)]).toEqual([true, false])
  })

  it('that names a key of another process twice renews both entries', async () => {
    const { store } = open()
    const lease = fresh()
    await open(store.prefix).store.acquire(lease)
    expect(await store.renew([lease, lease])).toMatchObject([{ is: 'renewed' }, { is: 'renewed' }])
  })

  it('whose move has no answer stops sharing the etcd lease that the key may be on', async () => {
    const { store, on, etcdLeaseOf } = open()
    const [lease, next] = [fresh(), fresh({ ttlMs: 2 * HOUR_MS, shares: true })]
    await store.acquire(lease)
    on('/kv/txn', (send, body) => send().then(() => broken(send, body)))
    await expect(store.renew([{ ...next, key: lease.key }])).rejects.toMatchObject({ outcome: 'unknown' })
    on('/kv/txn')
    await store.acquire(next)
    expect(await etcdLeaseOf(next.key)).not.toBe(await etcdLeaseOf(lease.key))
  })
})

describe('a revocation', () => {
  it('returns null if the lease expires meanwhile', async () => {
    const { store, on, expire } = open()
    const lease = fresh()
    await store.acquire(lease)
    on('/lease/timetolive', (send) => expire(lease.key).then(send))
    expect(await store.revoke?.(lease.key)).toBeNull()
  })

  /** A lease of an hour. The first read of its time returns a minute, as if a renewal came just after that read. */
  async function renewedAfterRead() {
    const opened = open()
    const lease = fresh()
    await opened.store.acquire(lease)
    opened.on('/lease/timetolive', (send, body) => {
      opened.on('/lease/timetolive')
      return minuteLeft(send, body)
    })
    const remainingMs = async () => (await opened.store.inspect(lease.key))?.remainingMs
    return { ...opened, lease, remainingMs }
  }
  const minuteLeft = spoilt((answer) => ({ ...answer, TTL: '60' }))

  it('G1: keeps the time of a renewal that falls between its requests', async () => {
    const { store, lease, remainingMs } = await renewedAfterRead()
    await store.revoke(lease.key, {}, { timeoutMs: HOUR_MS })
    expect(await remainingMs()).toBeGreaterThan(50 * MINUTE_MS)
    expect(await remainingMs()).toBeLessThan(61 * MINUTE_MS)
  })

  it('G1: keeps the key for a TTL and its timeout if it is interrupted after its first write', async () => {
    const { store, lease, on, remainingMs } = await renewedAfterRead()
    on('/lease/grant', (send) => on('/lease/grant', broken) && send())
    expect(await store.revoke(lease.key, {}, { timeoutMs: HOUR_MS })).toMatchObject({ claim: 'a', revoked: false })
    expect(await remainingMs()).toBeGreaterThan(110 * MINUTE_MS)
    expect(await store.renew([lease])).toEqual([{ is: 'lost', reason: 'revoked' }])
  })

  it.each([HOUR_MS, Number.POSITIVE_INFINITY])(
    'with a timeout of %d ms, gives the lease no new TTL',
    async (timeoutMs) => {
      const { store, on } = open()
      const lease = fresh()
      await store.acquire(lease)
      on('/lease/timetolive', minuteLeft)
      await store.revoke(lease.key, {}, { timeoutMs })
      on('/lease/timetolive')
      expect((await store.inspect(lease.key))?.remainingMs).toBeLessThanOrEqual(61_000)
    },
  )

  it('leaves the key to a holder that has acquired it between the two writes', async () => {
    const { store, on, count } = open()
    const lease = fresh()
    await store.acquire(lease)
    on('/lease/timetolive', async (send) => {
      if (count('/lease/timetolive') === 2) {
        await store.release(lease)
        await store.acquire({ ...lease, claim: 'b' })
      }
      return send()
    })
    await store.revoke(lease.key)
    expect(await store.inspect(lease.key)).toMatchObject({ claim: 'b', revoked: false })
  })

  it('of a lease of a year deletes the etcd lease of its first write', async () => {
    const { store, count } = open()
    const lease = fresh({ ttlMs: 365 * 24 * HOUR_MS })
    await store.acquire(lease)
    await store.revoke(lease.key)
    expect(count('/lease/revoke')).toBe(1)
    expect(await store.inspect(lease.key)).toMatchObject({ state: 'held', revoked: true })
  })

  it('gives up if the key changes before each of its attempts', async () => {
    const { store, on, held } = open()
    const lease = fresh()
    await store.acquire(lease)
    const touch = () => post('/kv/put', { key: held(lease.key), ignore_value: true, ignore_lease: true })
    on('/lease/timetolive', (send) => touch().then(send))
    await expect(store.revoke?.(lease.key, {}, { timeoutMs: HOUR_MS })).rejects.toThrow('nothing was revoked')
    expect(await store.inspect(lease.key)).toMatchObject({ state: 'held', revoked: false })
  })
})

it('a release frees the key if a late acquire of its claim arrives between its requests', async () => {
  const { store, on } = open()
  const lease = fresh()
  on('/kv/txn', async (send) => {
    on('/kv/txn')
    const response = await send()
    expect(await open(store.prefix).store.acquire(lease)).toMatchObject({ is: 'granted' })
    return response
  })
  expect(await store.release(lease)).toEqual({ is: 'released' })
  expect(await store.inspect(lease.key)).toMatchObject({ state: 'free' })
})

it('withdrawals that find their common etcd lease too short request one more between them', async () => {
  const { store, on, skip, count } = open()
  on('/lease/grant', (send) => {
    on('/lease/grant')
    return send().finally(() => skip(1.5 * MINUTE_MS))
  })
  await Promise.all([1, 2, 3].map(() => store.withdraw(fresh().key, 'a', { timeoutMs: HOUR_MS })))
  expect(count('/lease/grant')).toBe(2)
})

it('prune deletes a key whose lease has expired, and keeps one that is granted meanwhile', async () => {
  const { store, on, skip, expire } = open()
  const [gone, back] = [fresh(), fresh()]
  for (const lease of [gone, back]) await store.acquire(lease).then(() => expire(lease.key))
  expect(await store.prune()).toBe(0)
  skip(25 * HOUR_MS)
  on('/kv/txn', async (send, body) => {
    if (body.includes('request_delete_range')) await open(store.prefix).store.acquire({ ...back, claim: 'b' })
    return send()
  })
  expect(await store.prune()).toBe(1)
  expect(await store.inspect(gone.key)).toBeNull()
  expect(await store.inspect(back.key)).toMatchObject({ state: 'held', holder: 'h' })
})

it('a watch that is refused for a missing permission fails with that reason', async () => {
  const { store, on } = open()
  const lease = fresh()
  await store.acquire(lease)
  on('/watch', async () => Response.json({ error: 'etcdserver: permission denied', code: 7 }, { status: 403 }))
  const watch = store.watch(lease.key, { claim: 'b', signal: new AbortController().signal })
  await expect(watch[Symbol.asyncIterator]().next()).rejects.toThrow(
    /rejected a watch.*\(etcdserver: permission denied\)/,
  )
})

it('G2: a revision beyond 2^53 - 1 is not rounded to a token', async () => {
  const { store, on } = open()
  const huge = spoilt((answer) => ({ ...answer, header: { ...answer.header, revision: '9007199254740993' } }))
  on('/kv/txn', huge)
  await expect(store.acquire(fresh())).rejects.toThrow('exceeds the largest token')
})

it("inspect reports the granted TTL if a schedule's record is replaced between its two requests", async () => {
  const { store, on, count } = open()
  const record = fresh({ ttlMs: 10 * 365 * 24 * HOUR_MS })
  await store.acquire(record)
  on('/lease/timetolive', async (send, body) => {
    on('/lease/timetolive')
    await post('/lease/revoke', JSON.parse(body)) // as the next writer does
    return send()
  })
  expect(await store.inspect(record.key)).toMatchObject({ claim: 'a', ttlMs: record.ttlMs })
  expect(count('/lease/timetolive')).toBe(1)
})
