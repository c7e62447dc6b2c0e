// When a process that has invalidated asks for the store's status, on a virtual clock.
import { expect, it, vi } from 'vitest'
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { STATUS_REFRESH_MS } from '../../../src/cache/time.js'
import { StoreError } from '../../../src/core/errors.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, Table, type TestCache } from '../helpers.js'

const HOUR_MS = 3_600_000

function setUp() {
  const clock = new VirtualClock()
  const link = { breaks: 0, error: undefined }
  const store: CacheBackend = Object.assign(new MemoryCacheStore(clock, new MemoryBudget(2 ** 26)), { link })
  const status = vi.spyOn(store, 'status')
  const requestsWithin = async (ms: number): Promise<number> => {
    status.mockClear()
    await clock.advance(ms)
    return status.mock.calls.length
  }
  return { clock, link, status, requestsWithin, cache: openCache({ store, clock }) }
}

/** Returns the setup of a process that has invalidated a tag, and has used up its status checks. */
async function afterChecks() {
  const parts = setUp()
  await parts.cache.invalidateTag('tag')
  await parts.clock.advance(31_000)
  return parts
}

const rowsOf = (cache: TestCache) => cache.namespace('rows', { load: new Table().load })

const journal = {
  kind: 'journal',
  everyMs: 24 * HOUR_MS,
  maxEntries: 1,
  append: async () => {},
  backlog: async () => ({}),
} as never

it.each<[string, (cache: TestCache) => Promise<unknown>]>([
  ['a key', (cache) => rowsOf(cache).invalidate(1)],
  ['a tag, without a namespace', (cache) => cache.invalidateTag('tag')],
  ['a whole namespace', (cache) => rowsOf(cache).clear()],
  [
    'through write-behind',
    (cache) => cache.namespace('counts', { load: async (_: number) => 0, writeBehind: journal }).set(1, 1),
  ],
])('a process that has invalidated %s is silent after 30 s, and asks once after each reconnect', async (_, write) => {
  const { clock, link, requestsWithin, cache } = setUp()
  await clock.advanceUntil(write(cache))
  await clock.advance(31_000)
  expect(await requestsWithin(HOUR_MS)).toBe(0)
  for (const _ of [1, 2]) {
    link.breaks++
    expect(await requestsWithin(STATUS_REFRESH_MS)).toBe(1)
    expect(await requestsWithin(60_000)).toBe(0)
  }
  expect(clock.keepsAlive).toBe(false)
})

it('a process that has only read asks for no status after a reconnect', async () => {
  const { link, requestsWithin, cache } = setUp()
  await rowsOf(cache).get(1)
  link.breaks++
  expect(await requestsWithin(60_000)).toBe(0)
})

it('a closed cache asks for no status after a reconnect', async () => {
  const { link, requestsWithin, cache } = await afterChecks()
  await cache.close()
  link.breaks++
  expect(await requestsWithin(60_000)).toBe(0)
})

it('a cache without a shared store keeps no timer after an invalidation, so that it can be collected', async () => {
  const clock = new VirtualClock()
  await openCache({ clock }).invalidateTag('tag')
  await clock.advance(31_000)
  const setTimer = vi.spyOn(clock, 'setTimer')
  await clock.advance(60_000)
  expect(setTimer).not.toHaveBeenCalled()
})

it('the status check after a broken connection is repeated while the store is down', async () => {
  const error = new StoreError('refused', { outcome: 'none' })
  const { link, status, requestsWithin } = await afterChecks()
  link.breaks++
  status.mockRejectedValueOnce(error).mockRejectedValueOnce(error)
  expect(await requestsWithin(60_000)).toBe(3)
})

it('a status check that the server forbids is repeated only after the next reconnect', async () => {
  const { link, status, requestsWithin, cache } = await afterChecks()
  status.mockRejectedValue(new StoreError('NOPERM', { outcome: 'none', permanent: true }))
  await cache.invalidateTag('tag')
  expect(await requestsWithin(60_000)).toBe(1)
  link.breaks++
  expect(await requestsWithin(60_000)).toBe(1)
})

it('if the connection breaks during a status check, another check follows', async () => {
  const { link, status, requestsWithin } = await afterChecks()
  link.breaks++
  status.mockImplementationOnce(async () => {
    link.breaks++
    return { epochs: [], history: 'memory', sequence: 0, nowMs: 0 }
  })
  expect(await requestsWithin(60_000)).toBe(2)
})
