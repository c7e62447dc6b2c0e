// `verifyRate`, in virtual time.
import { AsyncLocalStorage } from 'node:async_hooks'
import { PassThrough } from 'node:stream'
import { expect, it, vi } from 'vitest'
import { type CacheOptions, createCache, type NamespaceOptions } from '../../../src/cache/index.js'
import { sleep } from '../../../src/core/sleep.js'
import { createLeases } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { seededRandom, VirtualClock } from '../../../src/testing/index.js'
import { Gate, openCache, type Row, range, Table, versionOf } from '../helpers.js'

function world(options: NamespaceOptions<number, Row | undefined> = {}, ofCache: CacheOptions = { verifyRate: 1 }) {
  const clock = (ofCache.clock as VirtualClock | undefined) ?? new VirtualClock()
  const cache = openCache({ clock, random: seededRandom(1), ...ofCache })
  const table = new Table()
  const users = cache.namespace('users', { load: table.load, ...options })
  /** Caches row 1, changes it without an invalidation, and has a hit on it. */
  const forget = async () => {
    await users.get(1)
    await clock.advance(1)
    await users.get(1)
    await clock.advance(1)
    table.write(1)
    expect(await versionOf(users.get(1))).toBe(1)
    await clock.advance(1)
  }
  return { clock, cache, table, users, forget }
}

type World = ReturnType<typeof world>

it.each(['eventual', 'read-after-write', 'strong', 'owners'] as const)(
  'with %s, a forgotten invalidation is made up for and reported after 10 s',
  async (level) => {
    const clock = new VirtualClock()
    const owners = createLeases({ store: memoryStore({ clock }), clock }).partition('users', { count: 1 })
    await clock.advance(1_000)
    const options = level === 'owners' ? { owners } : { consistency: level }
    const { cache, users, forget } = world({ ...options, verifyRate: 1 }, { clock })
    await forget()
    await clock.advance(9_990)
    expect(cache.events).toEqual([])
    await clock.advance(100)
    expect(cache.events).toEqual([
      { type: 'stale-entry', namespace: 'users', key: 1, ageMs: expect.toSatisfy((ms) => ms >= 10_000 && ms < 16_100) },
    ])
    expect(await versionOf(users.get(1))).toBe(2)
  },
)

it('it is off by default, a namespace can opt out, and the rate is the share of hits that are loaded again', async () => {
  for (const [options, ofCache, loads] of [
    [{}, {}, 0],
    [{ verifyRate: 0 }, { verifyRate: 1 }, 0],
    [{}, { verifyRate: 0.1 }, 100],
  ] as const) {
    const { clock, table, users } = world(options, ofCache)
    await users.getMany(range(1_000))
    await clock.advance(1)
    expect(table.loads).toBe(1_000)
    await users.getMany(range(1_001))
    await clock.advance(1)
    expect(Math.abs(table.loads - 1_001 - loads)).toBeLessThanOrEqual(loads * 0.3)
  }
})

it('a late invalidation, a newer entry, a reverted write and another order of fields are not reported', async () => {
  const late = world()
  await late.forget()
  await late.clock.advance(9_000)
  await late.users.invalidate(1)
  await late.users.get(1)
  late.table.write(1) // The second check must not blame the new entry, whose invalidation is on its way.
  await late.clock.advance(5_000)

  let loads = 0
  const reverted = world({ load: (id) => ({ id, version: 1, org: ++loads === 2 ? 'b' : 'a' }) })
  let turn = 0
  const reordered = world({ load: (id) => (turn++ ? { org: 'a', version: 1, id } : { id, version: 1, org: 'a' }) })
  for (const { forget, clock } of [reverted, reordered]) await forget().then(() => clock.advance(20_000))
  expect([late, reverted, reordered].flatMap(({ cache }) => cache.events)).toEqual([])
})

it('an invalidation during the second load prevents the report', async () => {
  const { clock, cache, table, users, forget } = world()
  await forget()
  const gate = table.holdNextLoad()
  await clock.advance(10_100)
  await users.invalidate(1)
  gate.open()
  await clock.advance(1)
  expect(cache.events).toEqual([])
})

it('a check whose load fails is reported, and later hits are checked again', async () => {
  const { clock, cache, table, users, forget } = world()
  await users.get(1)
  table.error = new Error('no connection')
  await users.get(1)
  await clock.advance(1)
  expect(cache.events).toEqual([{ type: 'load-failed', namespace: 'users', key: 1, cause: table.error }])
  table.error = undefined
  await forget()
  await clock.advance(10_100)
  expect(cache.eventTypes()).toEqual(['load-failed', 'stale-entry'])
})

it('a check delays no read, runs alone, and has neither the loader nor the async context of the caller', async () => {
  const transaction = new AsyncLocalStorage<string>()
  const seen: unknown[] = []
  const load = (id: number) => (seen.push(transaction.getStore()) > 50 ? new Promise<number>(() => {}) : id)
  const numbers = openCache({ verifyRate: 1 }).namespace('numbers', { load })
  await numbers.getMany(range(50))
  const callers = vi.fn(() => -1)
  const values = await transaction.run('open', () => Promise.all(range(50).map((id) => numbers.get(id, callers))))
  expect([values, seen.length]).toEqual([range(50), 50])
  await vi.waitUntil(() => seen.length > 50, { timeout: 30_000 })
  expect(seen.slice(50)).toEqual([undefined])
  expect(callers).not.toHaveBeenCalled()
})

it('it pauses while a follower lags, and after close', async () => {
  const lagging = world()
  const [changes, gate] = [new PassThrough({ objectMode: true }), new Gate()]
  await lagging.cache.follow(changes, { users: () => gate.wait() })
  changes.write({ table: 'users', row: { id: 1 } })
  await lagging.forget()
  await lagging.clock.advance(20_000)
  gate.open()

  const closed = world()
  await closed.forget()
  await closed.cache.close()
  await closed.clock.advance(20_000)
  for (const { cache, table } of [lagging, closed]) {
    expect(cache.eventTypes()).not.toContain('stale-entry')
    expect(table.loads).toBe(3)
  }
})

it('checks resume a minute after a feed of changes has failed', async () => {
  const { cache, clock, forget } = world()
  const changes = new PassThrough({ objectMode: true })
  const follower = await cache.follow(changes, { users: () => {} })
  changes.destroy(new Error('disconnected'))
  await expect(follower.done).rejects.toThrow('disconnected')
  await clock.advance(61_000)
  await forget()
  await clock.advance(20_000)
  expect(cache.eventTypes()).toContain('stale-entry')
})

it.each([
  ['its key', false, ({ users }: World) => users.invalidate(1)],
  ['its tag', false, ({ cache }: World) => cache.invalidateTag('of 1')],
  ['its namespace', false, ({ users }: World) => users.clear()],
  ['another key', true, ({ users }: World) => users.invalidate(2)],
  ['another tag', true, ({ cache }: World) => cache.invalidateTag('of 2')],
])('after a failed write of %s, a differing entry is reported: %s', async (_, isReported, invalidate) => {
  const one = world({ tags: (_, id) => [`of ${id}`] })
  const failing = () => invalidate(one).then(() => Promise.reject(new Error('no response')))
  await one.cache.transaction(failing).catch(() => {})
  await one.forget()
  await one.clock.advance(10_100)
  expect(one.cache.eventTypes()).toEqual(isReported ? ['stale-entry'] : [])
})

it('a key whose check was slow is not checked again for 10 s', async () => {
  const { clock, users } = world({ load: (id) => sleep(clock, 1_000).then(() => ({ id, version: 1, org: 'a' })) })
  await clock.advanceUntil(users.get(1))
  for (const _ of range(200)) await users.get(1).then(() => clock.advance(100))
  expect(users.stats.loads).toBe(3)
})

it('without a listener it prints a warning that has no value in it', async () => {
  const printed = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const { clock, forget } = world(
    { load: (id) => ({ id, version: 1, org: `secret ${clock.monoMs()}` }) },
    { verifyRate: 1, onEvent: undefined as never },
  )
  await forget()
  await clock.advance(11_000)
  expect(printed.mock.calls).toMatchObject([
    [expect.stringMatching(/entry 1 of "users", at most 1\d/), { code: 'HOLDFAST_STALE_ENTRY' }],
  ])
  expect(JSON.stringify(printed.mock.calls)).not.toContain('secret')
  printed.mockRestore()
})

it('a rate outside 0 to 1, or without a loader, is refused', () => {
  for (const verifyRate of [-1, 5, Number.NaN, '0.1' as never])
    expect(() => createCache({ verifyRate })).toThrow(/from 0 to 1/)
  expect(() => createCache().namespace('users', { verifyRate: 0.1 })).toThrow(/requires load or loadMany/)
})
