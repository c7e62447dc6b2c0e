// Every later version must read the data that commit 8c1611f wrote to Redis. stored.json holds that data, with each
// value in base64. Its leases have a TTL of nine years, so they are held until December 2035. Never regenerate the file
// with a later version. The tests share one server, and run in order.
import { readFileSync } from 'node:fs'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { redisFence, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { type RedisCluster, RedisServer } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { makeAcquireRequest, makeGrant } from '../harness.js'

type Dump = Readonly<Record<string, string>>
const dumps: { readonly standalone: Dump; readonly clustered: Dump } = JSON.parse(
  readFileSync(new URL('./stored.json', import.meta.url), 'utf8'),
)

async function loadDump(port: number, dump: Dump): Promise<void> {
  const client = new Redis({ port })
  for (const [key, value] of Object.entries(dump)) await client.set(key, Buffer.from(value, 'base64'))
  client.disconnect()
}

describe('data that commit 8c1611f stored in Redis', () => {
  let server: RedisServer
  let client: Redis
  let store: ReturnType<typeof redisStore>
  beforeAll(async () => {
    server = await RedisServer.start()
    await loadDump(server.port, dumps.standalone)
    client = new Redis({ port: server.port })
    store = redisStore(client)
  })
  afterAll(async () => {
    client?.disconnect()
    await server?.stop()
  })

  it('inspect and list show old leases as they were written', async () => {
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
    const expectedRecords = {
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

    for (const [key, record] of Object.entries(expectedRecords))
      expect(await store.inspect(key)).toMatchObject({ key, ...record })

    const listedKeys: string[] = []
    for await (const { key } of store.list({ free: true })) listedKeys.push(key)
    expect(listedKeys).toEqual(expect.arrayContaining(Object.keys(expectedRecords)))
  })

  it('an old lease excludes other claims, can be renewed and released, and the next token is higher', async () => {
    const claimsByKey = { held: 'a', 'released, then held é {x}': 'b', 'with meta': 'a' }

    for (const [key, claim] of Object.entries(claimsByKey)) {
      const rejection = await store.acquire(makeAcquireRequest(key, 'other'))
      expect(rejection).toMatchObject({ is: 'held', because: 'held', holder: `holder of ${claim}` })

      expect(await store.renew([{ key, claim, ttlMs: 60_000 }])).toMatchObject([{ is: 'renewed' }])
      expect(await store.release(makeGrant(key, claim))).toEqual({ is: 'released' })

      const nextGrant = await store.acquire(makeAcquireRequest(key, 'next'))
      expect(nextGrant.is).toBe('granted')
      expect(nextGrant.token).toBeGreaterThan(rejection.token)
    }
  })

  it('an old revoked lease cannot be renewed, and withdrawn or released claims are not granted again', async () => {
    expect(await store.renew([{ key: 'revoked', claim: 'a', ttlMs: 60_000 }])).toEqual([
      { is: 'lost', reason: 'revoked' },
    ])
    expect(await store.acquire(makeAcquireRequest('withdrawn', 'late'))).toMatchObject({ is: 'held', because: 'ended' })
    expect(await store.acquire(makeAcquireRequest('released', 'a'))).toMatchObject({ is: 'held', because: 'ended' })
  })

  // The keys 'waited for' and 'passed on' both have the waiters b and c. 'passed on' has already been released, and is
  // reserved for b, which has been notified.
  it('an old waiter counts as exclusive, so a request with a limit does not overtake it', async () => {
    expect(await store.acquire(makeAcquireRequest('passed on', 'reader', { limit: 1_000 }))).toMatchObject({
      because: 'reserved',
    })
  })

  it('old waiters are served in order, even if the first has already been notified of a release', async () => {
    expect(await store.release(makeGrant('waited for', 'a'))).toEqual({ is: 'released' })

    for (const key of ['waited for', 'passed on']) {
      expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'held', holder: 'holder of b' })
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'granted' })
      expect(await store.release(makeGrant(key, 'b'))).toEqual({ is: 'released' })
      expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ is: 'granted' })
    }
  })

  it('old idempotency records replay results, report a crashed run as unknown, and let a run finish', async () => {
    const records = redisRecords(client)
    const begin = (key: string, fingerprint = 'h1-abc') => records.begin(makeBeginRequest({ key, fingerprint }))

    expect(await begin('returned')).toMatchObject({ is: 'done', end: { is: 'returned', text: '{"id":"é"}' } })
    expect(await begin('returned', 'other')).toMatchObject({ is: 'reused' })
    expect(await begin('threw')).toMatchObject({ is: 'done', end: { is: 'threw', text: '{"message":"no money"}' } })

    for (const key of ['unknown', 'crashed'])
      expect(await begin(key)).toMatchObject({ is: 'unknown', holder: 'web-1', attempt: 1 })

    expect(await begin('running')).toMatchObject({ is: 'running', holder: 'web-1', token: 1797831409587520 })
    const result = { is: 'returned', text: '"late"' } as const
    expect(await records.finish({ key: 'running', claim: 'a' }, result, 60_000)).toBe('recorded')
    expect(await begin('running')).toMatchObject({ is: 'done', end: result })
  })

  // The birth mark is the time at which the fence first used this dataset. The fence rejects tokens below it.
  it('an old birth mark rejects a token from a counter, with an error that names the birthMark option', async () => {
    const writeWithToken7 = (fenceOptions = {}) =>
      redisFence(client, fenceOptions).set(makeGrant('counted', 'a', 7), 'counted', 'yes')

    const message = expect.stringContaining('birthMark: false')
    await expect(writeWithToken7()).rejects.toMatchObject({ code: 'STALE_TOKEN', message })

    await writeWithToken7({ birthMark: false })
    expect(await client.get('counted')).toBe('yes')
  })

  it('an old fence rejects lower tokens, even for a key that was never fenced, and accepts a higher one', async () => {
    const fence = redisFence(client)
    await fence.install()
    // The stored fence of 'invoice' has accepted this token from the claim a.
    const storedToken = 1797831409582890
    const write = (claim: string, tokenOffset: number, key = 'invoice') =>
      fence.set(makeGrant(key, claim, storedToken + tokenOffset), 'paid', claim)

    await expect(write('b', -1)).rejects.toMatchObject({ code: 'STALE_TOKEN', admitted: storedToken })
    await expect(write('b', 0)).rejects.toBeInstanceOf(StaleTokenError)
    // This token is below the stored birth mark.
    await expect(write('b', -1_000_000, 'never fenced')).rejects.toBeInstanceOf(StaleTokenError)

    await write('a', 0)
    await write('b', 1)
    await expect(write('a', 0)).rejects.toBeInstanceOf(StaleTokenError)
  })
})

it('in a Cluster, a lease that commit 8c1611f stored is still held, and its fence rejects a lower token', async () => {
  const server = await RedisServer.startSingleNodeCluster()
  await loadDump(server.port, dumps.clustered)
  const { client, close } = await getClientKind('ioredis 6').cluster({ ports: [server.port] } as RedisCluster)

  expect(await redisStore(client).acquire(makeAcquireRequest('invoice', 'b'))).toMatchObject({
    is: 'held',
    holder: 'holder of a',
  })

  const fence = redisFence(client, { birthMark: false })
  const staleGrant = makeGrant('invoice', 'b', 1797831411864777) // one below the stored token
  await expect(fence.set(staleGrant, '{invoice}:paid', 'no')).rejects.toBeInstanceOf(StaleTokenError)

  await close()
  await server.stop()
})
