// A cached list is built from a cached product. The writer changes the price from 1 to 2, and invalidates the product
// and then the list. If the store does not apply that batch atomically, it may delete the list first, and a reader can
// rebuild the list from the stale product. The cache prevents a stale list by sending such a batch again (a repeat).
//
// To force this race, a second cache reads the list after every step of the store.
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

/** Above the 1,000 names of one store call, so that a bulk import invalidates this product in its second call. */
const LISTED_PRODUCT_ID = 1_200
const PRODUCT_CHANGE = { table: 'products', row: {} }
/** During an outage, the cache retries its queued invalidations every 100 ms. */
const PAST_ONE_RETRY_MS = 150

/** With `isClustered`, this store applies each call in two steps, in the worst order: the products come last. */
class SteppingStore extends MemoryCacheStore {
  isClustered = false
  invalidateCalls = 0
  shouldFail: (batch: readonly Invalidation[]) => boolean = () => false
  afterStep: () => Promise<unknown> = async () => {}

  override async invalidate(batch: readonly Invalidation[]): Promise<void> {
    this.invalidateCalls++
    if (this.shouldFail(batch)) throw new Error('down')

    const steps = this.isClustered ? [batch.filter((item) => !isProduct(item)), batch.filter(isProduct)] : [batch]
    for (const step of steps) await super.invalidate(step).then(this.afterStep)
  }

  override async advance(batch: readonly Invalidation[], move: CheckpointMove): Promise<void> {
    if (batch.length > 0) await this.invalidate(batch)
    await super.advance([], move)
  }
}

const isProduct = ({ name }: Invalidation): boolean => name.includes('products')

/** Opens two caches on one store. The returned `cache`, `products` and `lists` are those of the writer. */
function openShop({ isClustered }: { isClustered: boolean }, options: NamespaceOptions<number, number> = {}) {
  const clock = new VirtualClock()
  const store = Object.assign(new SteppingStore(clock, new MemoryBudget(2 ** 26)), { isClustered })
  const ambient: { transaction?: object | undefined; end?: (isCommitted: boolean) => Promise<void> } = {}
  let price = 1

  const openInstance = (current: () => object | undefined) => {
    const onEnd = (_: object, end: unknown) => Object.assign(ambient, { end })
    const cache = openCache({ clock, store, ambientTransactions: { current, onEnd } })
    const products = cache.namespace('products', { ...options, load: () => price })
    const lists = cache.namespace('lists', {
      ...options,
      load: () => products.get(LISTED_PRODUCT_ID),
      tags: () => ['lists'],
    })
    return { cache, products, lists }
  }

  const reader = openInstance(() => undefined)
  const readListedPrice = () => clock.advanceUntil(reader.lists.get(0))

  /** Caches the list at the price 1, makes the reader race with every later step, and changes the price to 2. */
  async function changePrice(): Promise<void> {
    await readListedPrice()
    store.afterStep = () => reader.lists.get(0)
    store.invalidateCalls = 0
    price = 2
  }

  return { ...openInstance(() => ambient.transaction), clock, store, ambient, reader, changePrice, readListedPrice }
}

type Shop = ReturnType<typeof openShop>
type Write = (shop: Shop) => Promise<unknown>

/** Each function changes the price, and runs `write` in a place that collects its invalidations into one batch. */
const batchCollectors = {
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
    changes.push(PRODUCT_CHANGE)
    await shop.clock.advance(300) // the follower polls every 200 ms
  },
  async 'the follower of an iterable'(shop, write) {
    await shop.changePrice()
    const { done } = await shop.cache.follow(Readable.from([PRODUCT_CHANGE]), { products: () => write(shop) })
    await shop.clock.advanceUntil(done)
  },
  async 'the outage queue'(shop, write) {
    await shop.changePrice()
    const { shouldFail } = shop.store
    shop.store.shouldFail = () => true
    await write(shop)
    Object.assign(shop.store, { shouldFail, invalidateCalls: 0 })
    await shop.clock.advance(PAST_ONE_RETRY_MS)
  },
} satisfies Record<string, (shop: Shop, write: Write) => Promise<void>>

const keyThenTag: Write = ({ products, cache }) =>
  products.invalidate(LISTED_PRODUCT_ID).then(() => cache.invalidateTag('lists'))
const keyThenUpdate: Write = ({ products, lists }) =>
  products.invalidate(LISTED_PRODUCT_ID).then(() => lists.update(0, async () => {}))
const bulkImport: Write = async ({ products, lists }) => {
  for (const ids of [0, range(LISTED_PRODUCT_ID + 1)]) await products.invalidate(ids).then(() => lists.invalidate(0))
}

describe.each(Object.entries(batchCollectors))('in %s', (_, collect) => {
  it.each<[string, boolean, Write, NamespaceOptions<number, number>]>([
    ['a large batch', false, bulkImport, {}],
    ['a key and a tag on a Cluster', true, keyThenTag, {}],
    ['a key and a tag with local copies', true, keyThenTag, { consistency: 'eventual' }],
    ['a key, followed by an update', false, keyThenUpdate, {}],
  ])('the list is fresh after the invalidation of %s', async (_, isClustered, write, options) => {
    const shop = openShop({ isClustered }, options)

    await collect(shop, write)

    expect(await shop.readListedPrice()).toBe(2)
  })

  it('the list is fresh once a clear of the products namespace has taken effect', async () => {
    const shop = openShop({ isClustered: false })

    await collect(shop, ({ products, lists }) => products.clear().then(() => lists.invalidate(0)))
    await shop.clock.advance(2_100) // the repeat comes at least a second later, when all processes know of the clear

    expect(await shop.readListedPrice()).toBe(2)
  })

  it('a repeat that fails is retried, and the list ends up fresh', async () => {
    const shop = openShop({ isClustered: true })
    shop.store.shouldFail = () => shop.store.invalidateCalls === 2 // the second call is the repeat

    await collect(shop, keyThenTag)
    await shop.clock.advance(1_200)

    expect(await shop.readListedPrice()).toBe(2)
    expect(shop.cache.eventTypes().at(-1)).toBe('store-up')
  })

  // On a Cluster, one command takes at most 400 names, so a larger batch is not atomic.
  it.each([
    [400, true, 1],
    [401, true, 2],
    [401, false, 1],
  ])('a batch of %i tags (on a Cluster: %s) is sent %i times', async (tagCount, isClustered, expectedCalls) => {
    const shop = openShop({ isClustered })

    await collect(shop, ({ cache }) => Promise.all(range(tagCount).map((id) => cache.invalidateTag(`tag ${id}`))))

    expect(shop.store.invalidateCalls).toBe(expectedCalls)
  })

  it('a small batch on a single server is sent once, and leaves the list fresh', async () => {
    const shop = openShop({ isClustered: false })

    await collect(shop, keyThenTag)

    expect(await shop.readListedPrice()).toBe(2)
    expect(shop.store.invalidateCalls).toBe(1)
  })
})

it.each<[string, boolean, Write, number]>([
  // 1,500 keys need two store calls even without a repeat.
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
])('%s is sent without a repeat', async (_, isClustered, write, expectedCalls) => {
  const shop = openShop({ isClustered }, { save: async (_, price) => price, version: (price) => price })

  await shop.clock.advanceUntil(write(shop))

  expect(shop.store.invalidateCalls).toBe(expectedCalls)
})

it('an invalidation that overtakes the outage queue is repeated once the queue is delivered', async () => {
  const shop = openShop({ isClustered: false })
  await shop.changePrice()

  // The product's invalidation fails and is queued, while that of the list's tag reaches the store.
  shop.store.shouldFail = (batch) => batch.some(isProduct)
  await keyThenTag(shop)
  shop.store.shouldFail = () => false
  await shop.clock.advance(PAST_ONE_RETRY_MS)

  expect(await shop.readListedPrice()).toBe(2)
})

it('the repeat for the list waits for a product invalidation that was queued during the recovery', async () => {
  const shop = openShop({ isClustered: false })
  await shop.changePrice()
  const { afterStep: readList } = shop.store

  // Call 1 invalidates another product and fails, which starts the outage. Call 2 delivers it from the queue. During
  // that call, the writer invalidates the listed product (call 3, which fails too) and then the list's tag.
  shop.store.shouldFail = () => [1, 3].includes(shop.store.invalidateCalls)
  shop.store.afterStep = () => (shop.store.invalidateCalls === 2 ? keyThenTag(shop) : readList())
  await shop.products.invalidate(0)
  await shop.clock.advance(PAST_ONE_RETRY_MS)

  expect(await shop.readListedPrice()).toBe(2)
})

it('an outage ends even if the process sends new invalidations during every call of its recovery', async () => {
  const shop = openShop({ isClustered: true })
  shop.store.shouldFail = () => shop.store.invalidateCalls === 1

  // Each step of the store takes 10 ms, and a new invalidation begins every 5 ms.
  shop.store.afterStep = () => new Promise<void>((resolve) => shop.clock.setTimer(10, resolve))
  for (const id of range(60)) {
    void shop.products.invalidate(id)
    await shop.clock.advance(5)
  }
  const eventsUnderLoad = shop.cache.eventTypes()
  await shop.clock.advance(100) // lets the last calls finish

  expect(eventsUnderLoad).toContain('store-up')
})

it('close waits for the delayed repeat that follows a clear', async () => {
  const shop = openShop({ isClustered: false })
  await shop.changePrice()
  void shop.cache.transaction(() => shop.products.clear().then(() => shop.lists.invalidate(0)))
  await shop.clock.advance(10)

  await shop.clock.advanceUntil(shop.cache.close())

  expect(await shop.readListedPrice()).toBe(2)
})

it('a process notices a clear of the whole cache for all of its namespaces at the same time', async () => {
  const shop = openShop({ isClustered: false })
  await shop.changePrice()

  // The reader trusts the epoch (generation) of a namespace for 800 ms. Renew that trust only for the products, so
  // that the reader could notice the clear for the lists alone, and rebuild the list from the stale product.
  await shop.clock.advance(900)
  await shop.reader.products.get(LISTED_PRODUCT_ID)

  // A follower that starts without a checkpoint clears the whole cache.
  await shop.cache.follow(createChangeSource([]), { products() {} })

  expect(await shop.readListedPrice()).toBe(2)
})
