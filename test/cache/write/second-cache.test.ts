// A database transaction covers every cache that is used in it, so `transaction` and `update` of one cache protect all.
import { AsyncResource } from 'node:async_hooks'
import { expect, it } from 'vitest'
import { sleep } from '../../../src/core/sleep.js'
import { createLeases } from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, Table, versionOf } from '../helpers.js'

/** Runs a read as another request, which is in no transaction. */
const inOtherRequest = AsyncResource.bind((read: () => Promise<number | undefined>) => read())

function setUp() {
  const clock = new VirtualClock()
  return { clock, table: new Table(), mainCache: openCache({ clock }), otherCache: openCache({ clock }) }
}

it.each(['transaction', 'update'])('a second cache keeps no row that was read in a rolled-back %s', async (method) => {
  const { table, mainCache, otherCache } = setUp()
  const rows = otherCache.namespace('rows', { load: table.load })
  async function work() {
    await rows.get(1, (id) => ({ id, version: 2, org: 'uncommitted' }))
    throw new Error('rolled back')
  }

  const call = method === 'update' ? mainCache.namespace('orders').update(1, work) : mainCache.transaction(work)
  await expect(call).rejects.toThrow('rolled back')

  expect(await versionOf(rows.get(1))).toBe(1)
})

it.each(['invalidate', 'update'] as const)("a second cache's %s takes effect after the commit", async (method) => {
  const { table, mainCache, otherCache } = setUp()
  const rows = otherCache.namespace('rows', { load: table.load })

  await mainCache.transaction(async () => {
    await (method === 'update' ? rows.update(1, async () => {}) : rows.invalidate(1))
    await inOtherRequest(() => versionOf(rows.get(1)))
    table.write(1) // the commit
  })

  expect(await versionOf(rows.get(1))).toBe(2)
})

it("a second cache repeats its invalidation if the first cache's transaction fails", async () => {
  const { clock, table, mainCache, otherCache } = setUp()
  const rows = otherCache.namespace('rows', { load: table.load })
  const transaction = mainCache.transaction(() => rows.invalidate(1).then(() => Promise.reject(new Error('timeout'))))
  await expect(transaction).rejects.toThrow('timeout')

  await rows.get(1)
  table.write(1) // the commit arrives late
  await clock.advance(10_000)

  expect(await versionOf(rows.get(1))).toBe(2)
})

it.each(['strong', 'owners'] as const)('with %s, a second cache is fresh just after the commit', async (mode) => {
  const { clock, table, mainCache, otherCache } = setUp()
  const owners = createLeases({ store: memoryStore({ clock }), clock }).partition('rows', { count: 1 })
  await clock.advance(1_000)
  const rows = otherCache.namespace('rows', {
    load: table.load,
    ...(mode === 'owners' ? { owners } : { consistency: mode }),
  })

  await mainCache.transaction(async () => {
    await rows.update(1, async () => {})
    await inOtherRequest(() => versionOf(rows.get(1)))
    table.write(1) // the commit

    expect(await inOtherRequest(() => versionOf(rows.get(1)))).toBe(2)
  })
})

it("a second cache's strong updates exclude each other, and opposite orders do not deadlock", async () => {
  const { clock, mainCache, otherCache } = setUp()
  const counts = { a: 0, b: 0 }
  const counters = otherCache.namespace('counters', { consistency: 'strong' })
  const increment = (key: 'a' | 'b') =>
    counters.update(key, async () => {
      const count = counts[key]
      await sleep(clock, 10)
      counts[key] = count + 1
    })

  const startedAtMs = clock.monoMs()
  await clock.advanceUntil(
    Promise.all([
      mainCache.transaction(() => Promise.all([increment('a'), increment('a')])),
      mainCache.transaction(() => increment('a').then(() => increment('b'))),
      mainCache.transaction(() => increment('b').then(() => increment('a'))),
    ]),
  )

  expect(counts).toEqual({ a: 4, b: 2 })
  expect(clock.monoMs() - startedAtMs).toBeLessThan(30_000) // no lock had to expire
})

it("code that outlives the first cache's transaction uses the second cache normally", async () => {
  const { table, mainCache, otherCache } = setUp()
  const rows = otherCache.namespace('rows', { load: table.load })
  const readLater = await mainCache.transaction(async () => AsyncResource.bind(() => rows.get(1)))

  // An unrelated open transaction makes the cache look at the async context.
  await mainCache.transaction(() => readLater().then(readLater))

  expect(table.loads).toBe(1)
})
