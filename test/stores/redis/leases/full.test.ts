// A Redis at `maxmemory` refuses new work. Work that has begun can renew, release and record its outcome.
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { createLeases, type LeaseStore } from '../../../../src/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ConnectedClient, getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

const FULL = { message: expect.stringContaining('has reached maxmemory') }

let servers: RedisServer[] = []
let connections: ConnectedClient[] = []
beforeAll(async () => {
  servers = await Promise.all([RedisServer.start(), RedisServer.start(), RedisServer.start()])
  connections = await Promise.all(servers.map(({ port }) => getClientKind('ioredis 6').standalone(port)))
})
afterAll(async () => {
  await Promise.all(connections.map(({ close }) => close()))
  await Promise.all(servers.map((server) => server.stop()))
})

const onAll = (...command: string[]) => Promise.all(servers.map(({ port }) => redisCli(port, ...command)))
const fill = () => onAll('config', 'set', 'maxmemory', '1')
afterEach(() => onAll('config', 'set', 'maxmemory', '0'))

const client = () => (connections[0] as ConnectedClient).client
const STORES: [string, () => LeaseStore][] = [
  ['one server', () => redisStore(client())],
  [
    'a quorum',
    () =>
      quorumStore(
        connections.map((one) => redisStore(one.client)),
        { nodeTimeoutMs: 10_000 },
      ),
  ],
]

async function expectRenewedAndReleased(store: LeaseStore, key: string, claim: string): Promise<void> {
  expect(await store.renew([{ key, claim, ttlMs: 2 * HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
  expect((await store.inspect(key))?.remainingMs).toBeGreaterThan(HOUR_MS)
  expect(await store.release(makeGrant(key, claim))).toEqual({ is: 'released' })
}

describe.each(STORES)('on %s that is full', (name, open) => {
  function start() {
    const store = open()
    const leases = createLeases({ store, ttlMs: 60_000, callTimeoutMs: 20_000, onEvent: () => {} })
    onTestFinished(() => leases.close())
    return { store, leases }
  }

  it.each([
    ['a plain lease', {}],
    ['a lease with meta', { meta: { a: 1 } }],
  ])('%s is renewed and released, and a new one is refused', async (_, options) => {
    const { store } = start()
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a', options)
    await fill()
    await expectRenewedAndReleased(store, key, 'a')
    await expect(store.acquire(makeAcquireRequest(key, 'b'))).rejects.toMatchObject(FULL)
  })

  it('a claim is withdrawn, and a lease is revoked', async () => {
    const { store } = start()
    const [withdrawn, revoked, late] = [uniqueName(), uniqueName(), uniqueName()]
    await Promise.all([acquireOrThrow(store, withdrawn, 'a'), acquireOrThrow(store, revoked, 'a')])
    await fill()
    await Promise.all([store.withdraw(withdrawn, 'a'), store.withdraw(late, 'a')])
    await store.revoke(revoked, { force: true })
    await onAll('config', 'set', 'maxmemory', '0')
    await Promise.all([acquireOrThrow(store, withdrawn, 'b'), acquireOrThrow(store, revoked, 'b')])
    expect(await store.acquire(makeAcquireRequest(late, 'a'))).toMatchObject({ because: 'ended' })
  })

  it('a key is released although its next local waiter is refused', async () => {
    const { leases } = start()
    const key = uniqueName()
    const first = await leases.acquire(key)
    // Another ttl keeps the client from handing the lease over by itself.
    const waiting = leases.acquire(key, { ttlMs: HOUR_MS, waitMs: HOUR_MS })
    await fill()
    expect(await first.release()).toEqual({ is: 'released' })
    await onAll('config', 'set', 'maxmemory', '0')
    await (await waiting).release()
  })

  it("a schedule records its run's outcome", async () => {
    const { store, leases } = start()
    const job = uniqueName()
    leases.schedule(job, 100, fill)
    await waitUntil('the outcome', async () => Object((await store.inspect(`${job}#last`))?.meta).run?.outcome === 'ok')
    await leases.close()
    expect(await redisStore(client()).inspect(job)).toMatchObject({ state: 'free' })
  })

  if (name === 'one server') {
    it.each([2, 60])('%i holders of a semaphore renew and release', async (limit) => {
      const { store } = start()
      const key = uniqueName()
      for (let i = 0; i < limit; i++) await acquireOrThrow(store, key, `c${i}`, { limit })
      await fill()
      for (let i = 0; i < limit; i++) await expectRenewedAndReleased(store, key, `c${i}`)
    })
  }
})

it.each(['pexpire', 'del'])('a full server renews and releases for a user without the right to %s', async (command) => {
  await onAll('acl', 'setuser', 'default', `-${command}`)
  onTestFinished(async () => void (await onAll('acl', 'setuser', 'default', `+${command}`)))
  const [store, key] = [redisStore(client()), uniqueName()]
  await acquireOrThrow(store, key, 'a')
  await fill()
  await expectRenewedAndReleased(store, key, 'a')
})

describe('on a full server, a run of once', () => {
  it('stores its result, and a new key is refused', async () => {
    const records = redisRecords(client())
    const run = { key: uniqueName(), fingerprint: 'f' }
    const result = 'x'.repeat(10_000)
    expect(await once(records, run, () => fill().then(() => result))).toBe(result)
    expect(await once(records, run, () => 'again')).toBe(result)
    await expect(once(records, { ...run, key: uniqueName(), waitMs: 0 }, () => 1)).rejects.toMatchObject(FULL)
  })

  it('is extended and withdrawn', async () => {
    const records = redisRecords(client())
    const run = { key: uniqueName(), claim: 'a' }
    await records.begin({
      ...run,
      fingerprint: 'f',
      holder: 'h',
      ttlMs: HOUR_MS,
      retentionMs: HOUR_MS,
      takeOver: false,
    })
    await fill()
    expect(await records.extend(run, HOUR_MS, HOUR_MS)).toBe('extended')
    await records.withdraw(run)
    expect(await records.inspect(run.key)).not.toMatchObject({ state: 'running' })
  })
})
