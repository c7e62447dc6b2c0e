// @module-tag isolated
// `verifyRate` finds forgotten invalidations. It loads a sample of the hits again in the background (a check), and
// reports an entry that differs from the database both then and at a second check 10 seconds later.
import { AsyncLocalStorage } from 'node:async_hooks'
import { PassThrough } from 'node:stream'
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { type CacheOptions, createCache, type NamespaceOptions } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { CLEAR_PROPAGATION_MS } from '../../../src/cache/time.js'
import { sleep } from '../../../src/core/sleep.js'
import { createLeases } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { seededRandom, VirtualClock } from '../../../src/testing/index.js'
import { Gate, openCache, type Row, range, Table, versionOf } from '../helpers.js'

const UNTIL_AFTER_SECOND_CHECK_MS = 10_100

function setUp(
  namespaceOptions: NamespaceOptions<number, Row | undefined> = {},
  cacheOptions: CacheOptions = { verifyRate: 1 },
) {
  const clock = (cacheOptions.clock as VirtualClock | undefined) ?? new VirtualClock()
  const cache = openCache({ clock, random: seededRandom(1), ...cacheOptions })
  const table = new Table()
  const users = cache.namespace('users', { load: table.load, ...namespaceOptions })

  /**
   * Caches row 1, changes it without an invalidation, and reads the stale entry. This takes three loads: the miss, the
   * check of a hit before the change, and the check that finds the mismatch.
   */
  const forgetInvalidation = async () => {
    await users.get(1)
    await clock.advance(1)
    await users.get(1)
    await clock.advance(1)

    table.write(1)
    expect(await versionOf(users.get(1))).toBe(1)
    await clock.advance(1)
  }
  return { clock, cache, table, users, forgetInvalidation }
}

type Fixture = ReturnType<typeof setUp>

it.each(['eventual', 'read-after-write', 'strong', 'owners'] as const)(
  'with %s, an entry whose invalidation was forgotten is reported and invalidated after 10 s',
  async (mode) => {
    const clock = new VirtualClock()
    const owners = createLeases({ store: memoryStore({ clock }), clock }).partition('users', { count: 1 })
    await clock.advance(1_000)
    const options = mode === 'owners' ? { owners } : { consistency: mode }
    const { cache, users, forgetInvalidation } = setUp({ ...options, verifyRate: 1 }, { clock })

    await forgetInvalidation()
    await clock.advance(9_990)
    expect(cache.events).toEqual([])

    await clock.advance(100)
    // Expiry jitter can make the estimated age too high by 6 s, a tenth of the TTL.
    expect(cache.events).toEqual([
      { type: 'stale-entry', namespace: 'users', key: 1, ageMs: expect.toSatisfy((ms) => ms >= 10_000 && ms < 16_100) },
    ])
    expect(await versionOf(users.get(1))).toBe(2)
  },
)

it.each<[string, { verifyRate?: number }, CacheOptions, number]>([
  ['no hit is checked by default', {}, {}, 0],
  ["a namespace's verifyRate of 0 overrides that of the cache", { verifyRate: 0 }, { verifyRate: 1 }, 0],
  ['with a verifyRate of 0.1, about a tenth of the hits are checked', {}, { verifyRate: 0.1 }, 100],
])('%s', async (_, namespaceOptions, cacheOptions, expectedChecks) => {
  const { clock, table, users } = setUp(namespaceOptions, cacheOptions)
  await users.getMany(range(1_000))
  await clock.advance(1)
  expect(table.loads).toBe(1_000) // misses are not checked

  await users.getMany(range(1_001)) // 1,000 hits and one miss
  await clock.advance(1)

  const checks = table.loads - 1_001
  expect(Math.abs(checks - expectedChecks)).toBeLessThanOrEqual(expectedChecks * 0.3)
})

it('an entry is stale if its row has outgrown the size limit', async () => {
  const { clock, cache, table, users } = setUp()
  await users.get(1)

  table.write(1, 'x'.repeat(2 ** 24))
  await users.get(1)
  await clock.advance(UNTIL_AFTER_SECOND_CHECK_MS)

  expect(cache.eventTypes()).toEqual(['stale-entry'])
})

it('an entry that is invalidated late is not reported, and neither is the entry that replaces it', async () => {
  const { clock, cache, table, users, forgetInvalidation } = setUp()
  await forgetInvalidation()

  await clock.advance(9_000)
  await users.invalidate(1)
  await users.get(1)
  table.write(1) // The second check must not blame the new entry, whose invalidation is on its way.
  await clock.advance(5_000)

  expect(cache.events).toEqual([])
})

it('a change that is reverted before the second check is not reported', async () => {
  // The second load is the first check.
  let loads = 0
  const { clock, cache, forgetInvalidation } = setUp({
    load: (id) => ({ id, version: 1, org: ++loads === 2 ? 'b' : 'a' }),
  })

  await forgetInvalidation()
  await clock.advance(20_000)

  expect(cache.events).toEqual([])
})

it('a row that differs from its entry only in the order of its fields is not reported', async () => {
  let loads = 0
  const { clock, cache, forgetInvalidation } = setUp({
    load: (id) => (++loads === 1 ? { id, version: 1, org: 'a' } : { org: 'a', version: 1, id }),
  })

  await forgetInvalidation()
  await clock.advance(20_000)

  expect(cache.events).toEqual([])
})

it('an entry that is invalidated during the load of its second check is not reported', async () => {
  const { clock, cache, table, users, forgetInvalidation } = setUp()
  await forgetInvalidation()
  const gate = table.holdNextLoad()
  await clock.advance(UNTIL_AFTER_SECOND_CHECK_MS)

  await users.invalidate(1)
  gate.open()
  await clock.advance(1)

  expect(cache.events).toEqual([])
})

it('a check whose load fails is reported as load-failed, and later hits are checked again', async () => {
  const { clock, cache, table, users, forgetInvalidation } = setUp()
  await users.get(1)

  table.error = new Error('no connection')
  await users.get(1)
  await clock.advance(1)
  expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'users', key: 1, cause: table.error }])

  table.error = undefined
  await forgetInvalidation()
  await clock.advance(UNTIL_AFTER_SECOND_CHECK_MS)
  expect(cache.eventTypes()).toEqual(['load-failed', 'stale-entry'])
})

it("checks delay no read, run one at a time, and use neither the caller's loader nor its async context", async () => {
  const transaction = new AsyncLocalStorage<string>()
  const transactionOfEachLoad: unknown[] = []
  // The first 50 loads fill the cache. Later loads are checks, and hang.
  const load = (id: number) => {
    transactionOfEachLoad.push(transaction.getStore())
    return transactionOfEachLoad.length > 50 ? new Promise<number>(() => {}) : id
  }
  const numbers = openCache({ verifyRate: 1 }).namespace('numbers', { load })
  await numbers.getMany(range(50))

  const callerLoad = vi.fn(() => -1)
  const values = await transaction.run('open', () => Promise.all(range(50).map((id) => numbers.get(id, callerLoad))))
  expect(values).toEqual(range(50))
  expect(transactionOfEachLoad).toHaveLength(50)

  await vi.waitUntil(() => transactionOfEachLoad.length > 50, { timeout: 30_000 })
  expect(transactionOfEachLoad.slice(50)).toEqual([undefined])
  expect(callerLoad).not.toHaveBeenCalled()
})

it('the second check is skipped while a follower lags', async () => {
  const { clock, cache, table, forgetInvalidation } = setUp()
  const changes = new PassThrough({ objectMode: true })
  const handlerGate = new Gate()
  await cache.follow(changes, { users: () => handlerGate.wait() })
  changes.write({ table: 'users', row: { id: 1 } })

  await forgetInvalidation()
  await clock.advance(20_000)
  handlerGate.open()

  expect(cache.eventTypes()).not.toContain('stale-entry')
  expect(table.loads).toBe(3)
})

it('the second check is skipped after the cache is closed', async () => {
  const { clock, cache, table, forgetInvalidation } = setUp()
  await forgetInvalidation()

  await cache.close()
  await clock.advance(20_000)

  expect(cache.eventTypes()).not.toContain('stale-entry')
  expect(table.loads).toBe(3)
})

it('checks resume a minute after a feed of changes has failed and was replaced', async () => {
  const { cache, clock, forgetInvalidation } = setUp()
  const changes = new PassThrough({ objectMode: true })
  const follower = await cache.follow(changes, { users: () => {} })
  changes.destroy(new Error('disconnected'))
  await expect(follower.done).rejects.toThrow('disconnected')
  await cache.follow(new PassThrough({ objectMode: true }), { users: () => {} })

  await clock.advance(61_000)
  await forgetInvalidation()
  await clock.advance(20_000)

  expect(cache.eventTypes()).toContain('stale-entry')
})

// A transaction that fails may have committed anyway, so the cache repeats its invalidations later. Until then, a
// mismatch in one of those entries is not the application's fault.
it.each([
  ['its key', false, ({ users }: Fixture) => users.invalidate(1)],
  ['its tag', false, ({ cache }: Fixture) => cache.invalidateTag('of 1')],
  ['its namespace', false, ({ users }: Fixture) => users.clear()],
  ['another key', true, ({ users }: Fixture) => users.invalidate(2)],
  ['another tag', true, ({ cache }: Fixture) => cache.invalidateTag('of 2')],
])('a stale entry after a failed transaction that invalidated %s (reported: %s)', async (_, isReported, invalidate) => {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const fixture = setUp({ tags: (_, id) => [`of ${id}`] }, { verifyRate: 1, clock, store })
  const invalidateAndFail = () => invalidate(fixture).then(() => Promise.reject(new Error('no response')))
  await clock.advanceUntil(fixture.cache.transaction(invalidateAndFail).catch(() => {}))

  // The repeat is held in flight. Otherwise it would delete the entry before a second check could report it.
  const repeatGate = new Gate()
  const invalidateInStore = store.invalidate.bind(store)
  vi.spyOn(store, 'invalidate').mockImplementationOnce((...args) =>
    repeatGate.wait().then(() => invalidateInStore(...args)),
  )

  await fixture.forgetInvalidation()
  await clock.advance(UNTIL_AFTER_SECOND_CHECK_MS)
  repeatGate.open()
  await clock.advance(CLEAR_PROPAGATION_MS) // lets a repeated clear finish, so that the cache can close

  expect(fixture.cache.eventTypes()).toEqual(isReported ? ['stale-entry'] : [])
})

it('a key whose check was slow is not checked again for 10 s', async () => {
  const { clock, users } = setUp({ load: (id) => sleep(clock, 1_000).then(() => ({ id, version: 1, org: 'a' })) })
  await clock.advanceUntil(users.get(1))

  for (const _ of range(200)) await users.get(1).then(() => clock.advance(100))

  expect(users.stats.loads).toBe(3) // the miss, and two checks in 20 seconds
})

it('a stale entry prints a warning that does not contain its value', async () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { clock, forgetInvalidation } = setUp(
    { load: (id) => ({ id, version: 1, org: `secret ${clock.monoMs()}` }) },
    { verifyRate: 1 },
  )

  await forgetInvalidation()
  await clock.advance(11_000)

  expect(emitWarning.mock.calls).toMatchObject([
    [expect.stringMatching(/entry 1 of "users", at most 1\d/), { code: 'HOLDFAST_STALE_ENTRY' }],
  ])
  expect(JSON.stringify(emitWarning.mock.calls)).not.toContain('secret')
  emitWarning.mockRestore()
})

it('verifyRate is rejected if it is not a number from 0 to 1, or if its namespace has no loader', () => {
  for (const verifyRate of [-1, 5, Number.NaN, '0.1' as never])
    expect(() => createCache({ verifyRate })).toThrow(/from 0 to 1/)

  expect(() => createCache().namespace('users', { verifyRate: 0.1 })).toThrow(/requires load or loadMany/)
})
