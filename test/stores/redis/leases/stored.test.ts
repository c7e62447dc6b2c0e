// Data that commit 8c1611f wrote to Redis, and what every later version has to read there. Each value of stored.json is
// a string in base64, with a ttl of nine years, so that what is held there is held until December 2035. Never write the
// file anew with a later version.
import { readFileSync } from 'node:fs'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { redisFence, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { type RedisCluster, RedisServer } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { makeAcquireRequest, makeGrant } from '../harness.js'

type Stored = Readonly<Record<string, string>>
const stored: { readonly standalone: Stored; readonly clustered: Stored } = JSON.parse(
  readFileSync(new URL('./stored.json', import.meta.url), 'utf8'),
)

async function load(port: number, data: Stored): Promise<void> {
  const client = new Redis({ port })
  for (const [key, value] of Object.entries(data)) await client.set(key, Buffer.from(value, 'base64'))
  client.disconnect()
}

describe('what commit 8c1611f stored in Redis', () => {
  let server: RedisServer
  let client: Redis
  let store: ReturnType<typeof redisStore>
  beforeAll(async () => {
    server = await RedisServer.start()
    await load(server.port, stored.standalone)
    client = new Redis({ port: server.port })
    store = redisStore(client)
  })
  afterAll(async () => {
    client?.disconnect()
    await server?.stop()
  })

  it('leases: inspect shows them as they were', async () => {
    const held = {
      state: 'held',
      claim: 'a',
      holder: 'holder of a',
      changes: 1,
      revoked: false,
      meta: null,
      waiters: [],
    }
    const free = { ...held, state: 'free', claim: '', remainingMs: 0 }
    const expected = {
      held: { ...held, token: 1797831409523440 },
      released: { ...free, token: 1797831409560599 },
      'released, then held é {x}': { ...held, claim: 'b', holder: 'holder of b', changes: 2, token: 1797831409573945 },
      'with meta': { ...held, meta: { job: 'nightly', tries: [1, 2.5, null] }, token: 1797831409574367 },
      revoked: { ...held, revoked: true, token: 1797831409574964 },
      'waited for': {
        ...held,
        waiters: [{ holder: 'holder of b' }, { holder: 'holder of c' }],
        token: 1797831409577014,
      },
      withdrawn: { ...free, token: 1797831409580024 },
    }
    for (const [key, record] of Object.entries(expected))
      expect(await store.inspect(key)).toMatchObject({ key, ...record })
    const listed: string[] = []
    for await (const { key } of store.list({ free: true })) listed.push(key)
    expect(listed).toEqual(expect.arrayContaining(Object.keys(expected)))
  })

  it('leases: the holder renews and releases, another is refused, and the next token is bigger', async () => {
    const holders = { held: 'a', 'released, then held é {x}': 'b', 'with meta': 'a' }
    for (const [key, claim] of Object.entries(holders)) {
      const refused = await store.acquire(makeAcquireRequest(key, 'other'))
      expect(refused).toMatchObject({ is: 'held', because: 'held', holder: `holder of ${claim}` })
      expect(await store.renew([{ key, claim, ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
      expect(await store.release(makeGrant(key, claim))).toEqual({ is: 'released' })
      const next = await store.acquire(makeAcquireRequest(key, 'next'))
      expect(next.is === 'granted' && next.token > refused.token).toBe(true)
    }
  })

  it('leases: a revoked one cannot be renewed, and claims that have ended are not granted again', async () => {
    expect(await store.renew([{ key: 'revoked', claim: 'a', ttlMs: 60_000 }])).toEqual([
      { is: 'lost', reason: 'revoked' },
    ])
    expect(await store.acquire(makeAcquireRequest('withdrawn', 'late'))).toMatchObject({ is: 'held', because: 'ended' })
    expect(await store.acquire(makeAcquireRequest('released', 'a'))).toMatchObject({ is: 'held', because: 'ended' })
  })

  it('queues: a stored waiter wants the key alone, so a request with a limit does not pass it', async () => {
    expect(await store.acquire(makeAcquireRequest('passed on', 'reader', { limit: 1_000 }))).toMatchObject({
      because: 'reserved',
    })
  })

  it('queues: they are served in their order, also where the first has been notified of a release', async () => {
    expect(await store.release(makeGrant('waited for', 'a'))).toEqual({ is: 'released' })
    for (const key of ['waited for', 'passed on']) {
      expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'held', holder: 'holder of b' })
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'granted' })
      expect(await store.release(makeGrant(key, 'b'))).toEqual({ is: 'released' })
      expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'granted' })
    }
  })

  it('idempotency records: results are given again, a run goes on, and a run that crashed is unknown', async () => {
    const records = redisRecords(client)
    const begin = (key: string, fingerprint = 'h1-abc') => records.begin(makeBeginRequest({ key, fingerprint }))
    expect(await begin('returned')).toMatchObject({ is: 'done', end: { is: 'returned', text: '{"id":"é"}' } })
    expect(await begin('returned', 'other')).toMatchObject({ is: 'reused' })
    expect(await begin('threw')).toMatchObject({ is: 'done', end: { is: 'threw', text: '{"message":"no money"}' } })
    for (const key of ['unknown', 'crashed'])
      expect(await begin(key)).toMatchObject({ is: 'unknown', holder: 'web-1', attempt: 1 })
    expect(await begin('running')).toMatchObject({ is: 'running', holder: 'web-1', token: 1797831409587520 })
    const end = { is: 'returned', text: '"late"' } as const
    expect(await records.finish({ key: 'running', claim: 'a' }, end, 60_000)).toBe('recorded')
    expect(await begin('running')).toMatchObject({ is: 'done', end })
  })

  it('fences: the stored birth mark still refuses a counter, with an error that names the option', async () => {
    const write = (options = {}) => redisFence(client, options).set(makeGrant('counted', 'a', 7), 'counted', 'yes')
    const message = expect.stringContaining('birthMark: false')
    await expect(write()).rejects.toMatchObject({ code: 'STALE_TOKEN', message })
    await write({ birthMark: false })
    expect(await client.get('counted')).toBe('yes')
  })

  it('fences: an older token is refused, also where no fence is stored, and the next one is admitted', async () => {
    const fence = redisFence(client)
    await fence.install()
    const token = 1797831409582890
    const write = (claim: string, by: number, key = 'invoice') =>
      fence.set(makeGrant(key, claim, token + by), 'paid', claim)
    await expect(write('b', -1)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: token })
    await expect(write('b', 0)).rejects.toBeInstanceOf(StaleTokenError)
    await expect(write('b', -1_000_000, 'never fenced')).rejects.toBeInstanceOf(StaleTokenError)
    await write('a', 0)
    await write('b', 1)
    await expect(write('a', 0)).rejects.toBeInstanceOf(StaleTokenError)
  })
})

it('what commit 8c1611f stored in a Cluster: the lease is held, and the fence refuses an older token', async () => {
  const server = await RedisServer.startSingleNodeCluster()
  await load(server.port, stored.clustered)
  const { client, close } = await getClientKind('ioredis 6').cluster({ ports: [server.port] } as RedisCluster)
  expect(await redisStore(client).acquire(makeAcquireRequest('invoice', 'b'))).toMatchObject({
    is: 'held',
    holder: 'holder of a',
  })
  const fence = redisFence(client, { birthMark: false })
  const older = makeGrant('invoice', 'b', 1797831411864777)
  await expect(fence.set(older, '{invoice}:paid', 'no')).rejects.toBeInstanceOf(StaleTokenError)
  await close()
  await server.stop()
})
