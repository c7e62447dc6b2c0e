// A bucket with a limit of bytes or messages that is full: the error says what to do, and that helps.
import { jetstreamManager } from '@nats-io/jetstream'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { isVersionOlder } from '../../../../src/cli/doctor/finding.js'
import { systemRandom } from '../../../../src/core/random.js'
import { type NatsKv, type NatsStore, natsStore } from '../../../../src/stores/nats/index.js'
import { countRequests, NatsFixture } from '../harness.js'

let bench: NatsFixture
beforeAll(async () => {
  bench = await NatsFixture.start()
})
afterAll(() => bench?.close())

const ask = (key: string) => ({ key, claim: systemRandom.claim(), holder: 'h', ttlMs: 60_000 })

type Limits = Partial<Record<'max_bytes' | 'max_msgs' | 'max_msgs_per_subject', number>>

/** A bucket that takes so many bytes or messages. */
async function limited(name: string, limits: Limits) {
  const bucket = await bench.createBucket(name)
  const manager = await jetstreamManager(await bench.connect())
  await manager.streams.update(`KV_${name}`, limits)
  const messages = async () => (await bucket.status()).streamInfo.state.messages
  return { bucket, messages, store: natsStore(bucket) }
}

/** Acquires and releases new names until a call is refused. Returns its error, and the claim that may still be held. */
async function fill(store: NatsStore, kind: string) {
  for (let i = 0; i < 1_000; i++) {
    const request = ask(`${kind}-${i}`)
    const last = { ...request, token: 0 }
    try {
      await store.acquire(request)
      await store.release(last)
    } catch (error) {
      return { error, last }
    }
  }
  throw new Error('the bucket does not fill up')
}

const CONSEQUENCES = { max_bytes: 'so renewals and releases can fail', max_msgs: 'so it rejects new keys' }

const fullError = (limit: keyof typeof CONSEQUENCES) => ({
  code: 'STORE_ERROR',
  outcome: 'none',
  permanent: true,
  message: expect.stringMatching(new RegExp(`${CONSEQUENCES[limit]}.*prune\\(\\).*${limit}`)),
})

it('a reading of the clock leaves no key in listings, and does not fail in a full bucket', async () => {
  const { store: empty } = await limited('clock_empty', { max_msgs: 2 })
  expect(await empty.timeMs?.('k')).toBeCloseTo(Date.now(), -5)
  for await (const record of empty.list({ free: true })) expect.unreachable(record.key)
  const { store: full } = await limited('clock_full', { max_msgs: 2 })
  await fill(full, 'name')
  expect(await full.timeMs?.('k')).toBeTypeOf('number')
})

describe.each([
  ['max_bytes', { max_bytes: 20_000 }],
  ['max_msgs', { max_msgs: 40 }],
] as const)('a bucket that is full by %s', (limit, limits) => {
  it('refuses a write with an error that names prune() and the limit, and takes as many names after each prune()', async () => {
    const { store, messages } = await limited(`full_${limit}`, limits)
    const held = ask('held')
    await store.acquire(held)
    for (const round of ['first', 'second', 'third']) {
      const { error, last } = await fill(store, round)
      expect(error).toMatchObject(fullError(limit))
      expect(await store.prune()).toBeGreaterThan(30)
      await store.release(last) // The refused call may have been this release.
      await store.prune()
      expect(await messages()).toBe(1)
    }
    expect(await store.inspect('held')).toMatchObject({ state: 'held', claim: held.claim })
  })
})

/** Fills a bucket beside a held lease. `use` renews and releases that lease, and acquires a name that was used. */
async function fullBesideLease(name: string, limits: Limits) {
  const { store } = await limited(name, limits)
  const held = ask('held-lease')
  await store.acquire(held)
  await fill(store, 'job')
  async function use() {
    for (let i = 0; i < 20; i++) expect(await store.renew([held])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...held, token: 0 })).toEqual({ is: 'released' })
    expect(await store.acquire(ask('job-1'))).toMatchObject({ is: 'granted' })
  }
  return { store, use }
}

it('a bucket that is full by max_msgs renews and releases its leases, and grants names that it knows', async () => {
  const { use } = await fullBesideLease('known', { max_msgs: 40 })
  await use()
})

it.each([1, 5])(
  'if a bucket with a history of %i is full by max_bytes, its leases work after prune() at the latest',
  async (history) => {
    const { store, use } = await fullBesideLease(`history_${history}`, {
      max_bytes: 20_000,
      max_msgs_per_subject: history,
    })
    // nats-server 2.9 lets an entry grow by a few bytes, and 2.15 does not.
    const version = (await bench.connect()).info?.version ?? ''
    const isRefused = history > 1 || !isVersionOlder(version, '2.15')
    if (isRefused) await expect(use()).rejects.toMatchObject(fullError('max_bytes'))
    if (isRefused || !isVersionOlder(version, '2.10')) expect(await store.prune()).toBeGreaterThan(0)
    await use()
  },
)

it('prune() leaves a lease alone that is granted after its record was read', async () => {
  const bucket = await bench.createBucket('race')
  const other = natsStore(bucket)
  const first = ask('k')
  await other.acquire(first)
  await other.release({ ...first, token: 0 })
  const next = ask('k')
  const store = natsStore(
    new Proxy(bucket, {
      get(target, name) {
        if (name !== 'get') return Reflect.get(target, name)
        return async (key: string) => {
          const entry = await target.get(key)
          await other.acquire(next)
          return entry
        }
      },
    }),
  )
  expect(await store.prune()).toBe(0)
  expect(await other.inspect('k')).toMatchObject({ state: 'held', claim: next.claim })
})

it('prune() through a bucket that has only the documented methods deletes the names all the same', async () => {
  const bucket = await bench.createBucket('plain')
  const store = natsStore({
    get: (key) => bucket.get(key),
    put: (key, data, options) => bucket.put(key, data, options),
    delete: (key, options) => bucket.delete(key, options),
    keys: () => bucket.keys(),
    watch: (options) => bucket.watch(options),
    status: () => bucket.status(),
  })
  const request = ask('k')
  await store.acquire(request)
  await store.release({ ...request, token: 0 })
  expect(await store.prune()).toBe(1)
  expect(await store.inspect('k')).toBeNull()
})

it('prune() deletes a name if the purge fails, and rejects if the delete fails too', async () => {
  const bucket = await bench.createBucket('unpurged')
  const store = natsStore(bucket)
  const request = ask('k')
  await store.acquire(request)
  await store.release({ ...request, token: 0 })
  vi.spyOn((bucket as NatsKv).jsm?.streams ?? expect.unreachable(), 'purge').mockRejectedValue(new Error('no purge'))
  vi.spyOn(bucket, 'delete').mockRejectedValueOnce(new Error('no delete'))
  await expect(store.prune()).rejects.toMatchObject({
    code: 'STORE_ERROR',
    message: expect.stringMatching(/no delete/),
  })
  expect([await store.prune(), await store.inspect('k')]).toEqual([1, null])
})

it('a reading of the clock writes nothing if the server tells its time, and rejects after a timeout', async () => {
  const { kv, asked } = countRequests(await bench.createBucket('clock_told'))
  const status = await kv.status()
  const streamInfo = { ...status.streamInfo, ts: '2026-01-01T00:00:00.123456789Z' }
  const told = natsStore({ ...kv, status: async () => Object.create(status, { streamInfo: { value: streamInfo } }) })
  expect([await told.timeMs?.('k'), asked.writes]).toEqual([Date.UTC(2026, 0, 1) + 123, 0])
  const silent = natsStore({ ...kv, status: () => Promise.reject(new Error('timeout')) })
  await expect(silent.timeMs?.('k')).rejects.toMatchObject({ code: 'STORE_ERROR', permanent: false })
})
