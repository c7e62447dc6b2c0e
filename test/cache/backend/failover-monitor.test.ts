// A failover can lose invalidations. To detect that, a process checks the store's status regularly for 30 seconds after
// each invalidation, and from then on once after each reconnect. These tests count the checks on a virtual clock.
import { expect, it, vi } from 'vitest'
import type { CacheBackend } from '../../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { STATUS_REFRESH_MS } from '../../../src/cache/time.js'
import { StoreError } from '../../../src/core/errors.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, Table, type TestCache } from '../helpers.js'

const HOUR_MS = 3_600_000
const PAST_REGULAR_CHECKS_MS = 31_000

/** `link.breaks` is the store's count of disconnects, so incrementing it simulates a reconnect. */
function setUp() {
  const clock = new VirtualClock()
  const link = { breaks: 0, error: undefined }
  const store: CacheBackend = Object.assign(new MemoryCacheStore(clock, new MemoryBudget(2 ** 26)), { link })

  const statusSpy = vi.spyOn(store, 'status')
  const countChecksDuring = async (ms: number): Promise<number> => {
    statusSpy.mockClear()
    await clock.advance(ms)
    return statusSpy.mock.calls.length
  }

  return { clock, link, statusSpy, countChecksDuring, cache: openCache({ store, clock }) }
}

/** Sets up a process that has invalidated a tag, and has finished the regular checks that follow. */
async function setUpAfterRegularChecks() {
  const fixture = setUp()
  await fixture.cache.invalidateTag('tag')
  await fixture.clock.advance(PAST_REGULAR_CHECKS_MS)
  return fixture
}

const openRows = (cache: TestCache) => cache.namespace('rows', { load: new Table().load })

const stubJournal = {
  kind: 'journal',
  everyMs: 24 * HOUR_MS,
  maxEntries: 1,
  append: async () => {},
  backlog: async () => ({}),
} as never

it.each<[string, (cache: TestCache) => Promise<unknown>]>([
  ['a key', (cache) => openRows(cache).invalidate(1)],
  ['a tag, without a namespace', (cache) => cache.invalidateTag('tag')],
  ['a whole namespace', (cache) => openRows(cache).clear()],
  [
    'a key through write-behind',
    (cache) => cache.namespace('counts', { load: async (_: number) => 0, writeBehind: stubJournal }).set(1, 1),
  ],
])(
  'a process that has invalidated %s stops its status checks after 30 s, and makes one after each reconnect',
  async (_, write) => {
    const { clock, link, countChecksDuring, cache } = setUp()

    await clock.advanceUntil(write(cache))
    await clock.advance(PAST_REGULAR_CHECKS_MS)
    expect(await countChecksDuring(HOUR_MS)).toBe(0)

    for (const _ of [1, 2]) {
      link.breaks++
      expect(await countChecksDuring(STATUS_REFRESH_MS)).toBe(1)
      expect(await countChecksDuring(60_000)).toBe(0)
    }

    expect(clock.keepsAlive).toBe(false)
  },
)

it('a process that has only read makes no status check after a reconnect', async () => {
  const { link, countChecksDuring, cache } = setUp()
  await openRows(cache).get(1)

  link.breaks++

  expect(await countChecksDuring(60_000)).toBe(0)
})

it('a closed cache makes no status check after a reconnect', async () => {
  const { link, countChecksDuring, cache } = await setUpAfterRegularChecks()
  await cache.close()

  link.breaks++

  expect(await countChecksDuring(60_000)).toBe(0)
})

it('an in-memory cache keeps no timer after an invalidation, so that it can be garbage collected', async () => {
  const clock = new VirtualClock()
  await openCache({ clock }).invalidateTag('tag')
  await clock.advance(PAST_REGULAR_CHECKS_MS)

  const setTimer = vi.spyOn(clock, 'setTimer')
  await clock.advance(60_000)

  expect(setTimer).not.toHaveBeenCalled()
})

it('the status check after a reconnect is retried until it succeeds', async () => {
  const error = new StoreError('refused', { outcome: 'none' })
  const { link, statusSpy, countChecksDuring } = await setUpAfterRegularChecks()

  link.breaks++
  statusSpy.mockRejectedValueOnce(error).mockRejectedValueOnce(error)

  expect(await countChecksDuring(60_000)).toBe(3) // two failures and one success
})

it('a status check that fails with a permanent error is retried only after the next reconnect', async () => {
  const { link, statusSpy, countChecksDuring, cache } = await setUpAfterRegularChecks()
  statusSpy.mockRejectedValue(new StoreError('NOPERM', { outcome: 'none', permanent: true }))

  await cache.invalidateTag('tag')
  expect(await countChecksDuring(60_000)).toBe(1)

  link.breaks++
  expect(await countChecksDuring(60_000)).toBe(1)
})

it('if the connection breaks during a status check, another check follows', async () => {
  const { link, statusSpy, countChecksDuring } = await setUpAfterRegularChecks()

  link.breaks++
  statusSpy.mockImplementationOnce(async () => {
    link.breaks++
    return { epochs: [], history: 'memory', sequence: 0, nowMs: 0 }
  })

  expect(await countChecksDuring(60_000)).toBe(2)
})
