// A list is built from a cached product. The writer invalidates the product first, and another process reads the list
// after every step of the store. The list must end up fresh, wherever the invalidations were collected.
import { Readable } from 'node:stream'
import { describe, expect, it } from 'vitest'
import type { CheckpointMove, Invalidation } from '../../../src/cache/backend/contract.js'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import type { RowChange } from '../../../src/cache/follow/types.js'
import type { NamespaceOptions } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { createChangeSource } from '../follow/fake-change-source.js'
import { openCache, range } from '../helpers.js'

const PRODUCT = 1_200
const ROW = { table: 'products', row: {} }

/** As a Cluster, this store applies a call in two steps, and the products come last. */
class SteppingStore extends MemoryCacheStore {
  isClustered = false
  calls = 0
  rejects: (batch: readonly Invalidation[]) => boolean = () => false
  afterStep: () => Promise<unknown> = async () => {}

  override async invalidate(batch: readonly Invalidation[]): Promise<void> {
    this.calls++
    if (this.rejects(batch)) throw new Error('down')
    const steps = this.isClustered ? [batch.filter((one) => !isProduct(one)), batch.filter(isProduct)] : [batch]
    for (const step of steps) await super.invalidate(step).then(this.afterStep)
  }

  override async advance(batch: readonly Invalidation[], move: CheckpointMove): Promise<void> {
    if (batch.length > 0) await this.invalidate(batch)
    await super.advance([], move)
  }
}

const isProduct = ({ name }: Invalidation): boolean => name.includes('products')

function openShop(isClustered: boolean, options: NamespaceOptions<number, number> = {}) {
  const clock = new VirtualClock()
  const store = Object.assign(new SteppingStore(clock, new MemoryBudget(2 ** 26)), { isClustered })
  const ambient: { transaction?: object | undefined; end?: (isCommitted: boolean) => Promise<void> } = {}
  let price = 1
  const open = (current: () => object | undefined) => {
    const onEnd = (_: object, end: unknown) => Object.assign(ambient, { end })
    const cache = openCache({ clock, store, ambientTransactions: { current, onEnd } })
    const products = cache.namespace('products', { ...options, load: () => price })
    const lists = cache.namespace('lists', { ...options, load: () => products.get(PRODUCT), tags: () => ['lists'] })
    return { cache, products, lists }
  }
  const web = open(() => undefined)
  const listedPrice = () => clock.advanceUntil(web.lists.get(0))
  async function changePrice(): Promise<void> {
    await listedPrice()
    store.afterStep = () => web.lists.get(0)
    store.calls = 0
    price = 2
  }
  return { ...open(() => ambient.transaction), clock, store, ambient, web, changePrice, listedPrice }
}

type Shop = ReturnType<typeof openShop>
type Write = (shop: Shop) => Promise<unknown>

const collectors = {
  async 'a transaction'(shop, write) {
    await shop.changePrice()
    await shop.clock.advanceUntil(shop.cache.transaction(() => write(shop)))
  },
  async 'an ambient transaction'(shop, write) {
    await shop.changePrice()
    shop.ambient.transaction = {}
    await shop.clock.advanceUntil(write(shop))
    shop.ambient.transaction = undefined
    await shop.clock.advanceUntil(Promise.resolve(shop.ambient.end?.(true)))
  },
  async 'the follower of a log'(shop, write) {
    const changes: RowChange[] = []
    await shop.cache.follow(createChangeSource(changes), { products: () => write(shop) })
    await shop.changePrice()
    changes.push(ROW)
    await shop.clock.advance(300)
  },
  async 'the follower of an iterable'(shop, write) {
    await shop.changePrice()
    const { done } = await shop.cache.follow(Readable.from([ROW]), { products: () => write(shop) })
    await shop.clock.advanceUntil(done)
  },
  async 'the outage queue'(shop, write) {
    await shop.changePrice()
    const { rejects } = shop.store
    shop.store.rejects = () => true
    await write(shop)
    Object.assign(shop.store, { rejects, calls: 0 })
    await shop.clock.advance(150)
  },
} satisfies Record<string, (shop: Shop, write: Write) => Promise<void>>

const keyThenTag: Write = ({ products, cache }) => products.invalidate(PRODUCT).then(() => cache.invalidateTag('lists'))
const keyThenUpdate: Write = ({ products, lists }) =>
  products.invalidate(PRODUCT).then(() => lists.update(0, async () => {}))
const bulkImport: Write = async ({ products, lists }) => {
  for (const ids of [0, range(PRODUCT + 1)]) await products.invalidate(ids).then(() => lists.invalidate(0))
}

describe.each(Object.entries(collectors))('in %s', (_, collect) => {
  it.each<[string, boolean, Write, NamespaceOptions<number, number>]>([
    ['a large batch', false, bulkImport, {}],
    ['a key and a tag on a Cluster', true, keyThenTag, {}],
    ['a key and a tag with local copies', true, keyThenTag, { consistency: 'eventual' }],
    ['a key and an update', false, keyThenUpdate, {}],
  ])('the outer entry is fresh after %s', async (_, isClustered, write, options) => {
    const shop = openShop(isClustered, options)
    await collect(shop, write)
    expect(await shop.listedPrice()).toBe(2)
  })

  it('the outer entry is fresh once a clear of the inner namespace has taken effect', async () => {
    const shop = openShop(false)
    await collect(shop, ({ products, lists }) => products.clear().then(() => lists.invalidate(0)))
    await shop.clock.advance(2_100)
    expect(await shop.listedPrice()).toBe(2)
  })

  it('a repeat that fails is retried', async () => {
    const shop = openShop(true)
    shop.store.rejects = () => shop.store.calls === 2
    await collect(shop, keyThenTag)
    await shop.clock.advance(1_200)
    expect([await shop.listedPrice(), shop.cache.eventTypes().at(-1)]).toEqual([2, 'store-up'])
  })

  it.each([
    [400, true, 1],
    [401, true, 2],
    [401, false, 1],
  ])('a batch of %i tags (on a Cluster: %s) is sent %i times', async (count, isClustered, calls) => {
    const shop = openShop(isClustered)
    await collect(shop, ({ cache }) => Promise.all(range(count).map((id) => cache.invalidateTag(`tag ${id}`))))
    expect(shop.store.calls).toBe(calls)
  })

  it('a small batch on one server takes one call', async () => {
    const shop = openShop(false)
    await collect(shop, keyThenTag)
    expect([await shop.listedPrice(), shop.store.calls]).toEqual([2, 1])
  })
})

it.each<[string, boolean, Write, number]>([
  ['one call of invalidate', true, ({ products }) => products.invalidate(range(1_500)), 2],
  ['one call in a transaction', true, ({ cache, products }) => cache.transaction(() => products.invalidate([1, 2])), 1],
  ['an update of two keys', true, ({ products }) => products.update([1, 2], async () => {}), 1],
  ['a set', true, ({ products }) => products.set(1, 2), 1],
  [
    'a batch of tags',
    true,
    ({ cache }) => cache.transaction(() => Promise.all(['a', 'b'].map(cache.invalidateTag))),
    1,
  ],
  ['a key before a clear', false, ({ products, lists }) => products.update(1, () => lists.clear()), 1],
])('%s is not repeated', async (_, isClustered, write, calls) => {
  const shop = openShop(isClustered, { save: async (_, price) => price, version: (price) => price })
  await shop.clock.advanceUntil(write(shop))
  expect(shop.store.calls).toBe(calls)
})

it('an invalidation that overtakes the outage queue is repeated after it', async () => {
  const shop = openShop(false)
  await shop.changePrice()
  shop.store.rejects = (batch) => batch.some(isProduct)
  await keyThenTag(shop)
  shop.store.rejects = () => false
  await shop.clock.advance(150)
  expect(await shop.listedPrice()).toBe(2)
})

it('a repeat waits for an inner entry that was queued during the recovery', async () => {
  const shop = openShop(false)
  await shop.changePrice()
  const { afterStep } = shop.store
  // The calls are: another product, its delivery from the queue, and the listed product.
  shop.store.rejects = () => [1, 3].includes(shop.store.calls)
  shop.store.afterStep = () => (shop.store.calls === 2 ? keyThenTag(shop) : afterStep())
  await shop.products.invalidate(0)
  await shop.clock.advance(150)
  expect(await shop.listedPrice()).toBe(2)
})

it('an outage ends although the process invalidates during every call of its recovery', async () => {
  const shop = openShop(true)
  shop.store.rejects = () => shop.store.calls === 1
  shop.store.afterStep = () => new Promise<void>((resolve) => shop.clock.setTimer(10, resolve))
  for (const id of range(60)) {
    void shop.products.invalidate(id)
    await shop.clock.advance(5)
  }
  const events = shop.cache.eventTypes()
  await shop.clock.advance(100)
  expect(events).toContain('store-up')
})

it('close waits for the repeat of a batch', async () => {
  const shop = openShop(false)
  await shop.changePrice()
  void shop.cache.transaction(() => shop.products.clear().then(() => shop.lists.invalidate(0)))
  await shop.clock.advance(10)
  await shop.clock.advanceUntil(shop.cache.close())
  expect(await shop.listedPrice()).toBe(2)
})

it('a process notices a clear of the whole cache for all of its namespaces together', async () => {
  const shop = openShop(false)
  await shop.changePrice()
  await shop.clock.advance(900)
  await shop.web.products.get(PRODUCT)
  await shop.cache.follow(createChangeSource([]), { products() {} })
  expect(await shop.listedPrice()).toBe(2)
})
