// A bucket that has reached its limit of bytes or messages rejects writes. The error must recommend prune(), and
// pruning must make room. Reading the server's clock is tested here too, because on nats-server 2.9 it needs a write.
import { jetstreamManager } from '@nats-io/jetstream'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { isVersionOlder } from '../../../../src/cli/doctor/finding.js'
import { systemRandom } from '../../../../src/core/random.js'
import { type NatsKv, type NatsStore, natsStore } from '../../../../src/stores/nats/index.js'
import { countRequests, NatsFixture } from '../harness.js'

let fixture: NatsFixture
beforeAll(async () => {
  fixture = await NatsFixture.start()
})
afterAll(() => fixture?.close())

const makeRequest = (key: string) => ({ key, claim: systemRandom.claim(), holder: 'h', ttlMs: 60_000 })

/** Limits of the bucket's stream. `max_msgs_per_subject` is the bucket's history. */
type Limits = Partial<Record<'max_bytes' | 'max_msgs' | 'max_msgs_per_subject', number>>

async function createLimitedStore(bucketName: string, limits: Limits) {
  const bucket = await fixture.createBucket(bucketName)
  const manager = await jetstreamManager(await fixture.connect())
  await manager.streams.update(`KV_${bucketName}`, limits)
  const countMessages = async () => (await bucket.status()).streamInfo.state.messages
  return { bucket, countMessages, store: natsStore(bucket) }
}

/** Acquires and releases new keys until a call fails. Returns its error, and the grant that may still be held. */
async function fillBucket(store: NatsStore, keyPrefix: string) {
  for (let i = 0; i < 1_000; i++) {
    const request = makeRequest(`${keyPrefix}-${i}`)
    const lastGrant = { ...request, token: 0 }
    try {
      await store.acquire(request)
      await store.release(lastGrant)
    } catch (error) {
      return { error, lastGrant }
    }
  }
  throw new Error('the bucket does not fill up')
}

const CONSEQUENCES = { max_bytes: 'so renewals and releases can fail', max_msgs: 'so it rejects new keys' }

const bucketFullError = (limit: keyof typeof CONSEQUENCES) => ({
  code: 'STORE_ERROR',
  outcome: 'none',
  permanent: true,
  message: expect.stringMatching(new RegExp(`${CONSEQUENCES[limit]}.*prune\\(\\).*${limit}`)),
})

it('timeMs leaves no key in listings, and does not fail in a full bucket', async () => {
  const { store: emptyStore } = await createLimitedStore('clock_empty', { max_msgs: 2 })
  expect(await emptyStore.timeMs?.('k')).toBeCloseTo(Date.now(), -5) // within 50 s
  for await (const record of emptyStore.list({ free: true })) expect.unreachable(record.key)

  const { store: fullStore } = await createLimitedStore('clock_full', { max_msgs: 2 })
  await fillBucket(fullStore, 'name')
  expect(await fullStore.timeMs?.('k')).toBeTypeOf('number')
})

describe.each([
  ['max_bytes', { max_bytes: 20_000 }],
  ['max_msgs', { max_msgs: 40 }],
] as const)('a bucket that has reached %s', (limit, limits) => {
  it('a write fails with an error that names prune() and the limit, and each prune() makes room again', async () => {
    const { store, countMessages } = await createLimitedStore(`full_${limit}`, limits)
    const heldRequest = makeRequest('held')
    await store.acquire(heldRequest)

    for (const round of ['first', 'second', 'third']) {
      const { error, lastGrant } = await fillBucket(store, round)
      expect(error).toMatchObject(bucketFullError(limit))

      expect(await store.prune()).toBeGreaterThan(30)
      await store.release(lastGrant) // The call that failed may have been this release.
      await store.prune()
      expect(await countMessages()).toBe(1) // only the held lease, and no delete markers
    }

    expect(await store.inspect('held')).toMatchObject({ state: 'held', claim: heldRequest.claim })
  })
})

/** Acquires a lease, and then fills the bucket with other keys. */
async function setUpFullBucketWithLease(bucketName: string, limits: Limits) {
  const { store } = await createLimitedStore(bucketName, limits)
  const heldRequest = makeRequest('held-lease')
  await store.acquire(heldRequest)
  await fillBucket(store, 'job')

  /** Renews and releases the lease, and acquires a key that is already in the bucket. */
  async function expectExistingKeysToWork() {
    for (let i = 0; i < 20; i++) expect(await store.renew([heldRequest])).toMatchObject([{ is: 'renewed' }])
    expect(await store.release({ ...heldRequest, token: 0 })).toEqual({ is: 'released' })
    expect(await store.acquire(makeRequest('job-1'))).toMatchObject({ is: 'granted' })
  }
  return { store, expectExistingKeysToWork }
}

it('a bucket that has reached max_msgs still renews, releases and grants its existing keys', async () => {
  const { expectExistingKeysToWork } = await setUpFullBucketWithLease('known', { max_msgs: 40 })

  await expectExistingKeysToWork()
})

it.each([1, 5])(
  'if a bucket with a history of %i has reached max_bytes, its existing keys work after prune() at the latest',
  async (history) => {
    const { store, expectExistingKeysToWork } = await setUpFullBucketWithLease(`history_${history}`, {
      max_bytes: 20_000,
      max_msgs_per_subject: history,
    })

    // nats-server 2.9 lets an entry grow by a few bytes, and 2.15 does not. With a history, any overwrite needs room.
    const version = (await fixture.connect()).info?.version ?? ''
    const rejectsOverwrites = history > 1 || !isVersionOlder(version, '2.15')
    if (rejectsOverwrites) await expect(expectExistingKeysToWork()).rejects.toMatchObject(bucketFullError('max_bytes'))

    if (rejectsOverwrites || !isVersionOlder(version, '2.10')) expect(await store.prune()).toBeGreaterThan(0)
    await expectExistingKeysToWork()
  },
)

it('prune() keeps a key that is granted after prune() has read it as free', async () => {
  const bucket = await fixture.createBucket('race')
  const otherStore = natsStore(bucket)
  const firstRequest = makeRequest('k')
  await otherStore.acquire(firstRequest)
  await otherStore.release({ ...firstRequest, token: 0 })

  // Forces the race: the other store acquires the key just before the read returns the free record.
  const nextRequest = makeRequest('k')
  const pruningStore = natsStore(
    new Proxy(bucket, {
      get(target, property) {
        if (property !== 'get') return Reflect.get(target, property)
        return async (key: string) => {
          const entry = await target.get(key)
          await otherStore.acquire(nextRequest)
          return entry
        }
      },
    }),
  )

  expect(await pruningStore.prune()).toBe(0)
  expect(await otherStore.inspect('k')).toMatchObject({ state: 'held', claim: nextRequest.claim })
})

it('prune() deletes free keys through a bucket that has only the documented methods, and so cannot purge', async () => {
  const bucket = await fixture.createBucket('plain')
  const store = natsStore({
    get: (key) => bucket.get(key),
    put: (key, data, options) => bucket.put(key, data, options),
    delete: (key, options) => bucket.delete(key, options),
    keys: () => bucket.keys(),
    watch: (options) => bucket.watch(options),
    status: () => bucket.status(),
  })
  const request = makeRequest('k')
  await store.acquire(request)
  await store.release({ ...request, token: 0 })

  expect(await store.prune()).toBe(1)
  expect(await store.inspect('k')).toBeNull()
})

it('prune() falls back to a delete if the purge fails, and rejects if the delete fails too', async () => {
  const bucket = await fixture.createBucket('unpurged')
  const store = natsStore(bucket)
  const request = makeRequest('k')
  await store.acquire(request)
  await store.release({ ...request, token: 0 })
  // Every purge fails, but only the first delete.
  vi.spyOn((bucket as NatsKv).jsm?.streams ?? expect.unreachable(), 'purge').mockRejectedValue(new Error('no purge'))
  vi.spyOn(bucket, 'delete').mockRejectedValueOnce(new Error('no delete'))

  await expect(store.prune()).rejects.toMatchObject({
    code: 'STORE_ERROR',
    message: expect.stringMatching(/no delete/),
  })

  expect(await store.prune()).toBe(1)
  expect(await store.inspect('k')).toBeNull()
})

it("timeMs writes nothing if the bucket's status has the server's time, and rejects after a timeout", async () => {
  const { kv, counts } = countRequests(await fixture.createBucket('clock_told'))
  const status = await kv.status()
  // nats-server 2.10 and later report their time as `ts`.
  const streamInfo = { ...status.streamInfo, ts: '2026-01-01T00:00:00.123456789Z' }
  const store = natsStore({ ...kv, status: async () => Object.create(status, { streamInfo: { value: streamInfo } }) })

  expect(await store.timeMs?.('k')).toBe(Date.UTC(2026, 0, 1) + 123)
  expect(counts.writes).toBe(0)

  const timingOutStore = natsStore({ ...kv, status: () => Promise.reject(new Error('timeout')) })
  await expect(timingOutStore.timeMs?.('k')).rejects.toMatchObject({ code: 'STORE_ERROR', permanent: false })
})
