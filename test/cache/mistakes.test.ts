// Mistakes that leave the cache working, but stale or slow, get a warning.
import { Readable } from 'node:stream'
import { inspect } from 'node:util'
import { expect, it } from 'vitest'
import type { ChangeHandlers } from '../../src/cache/index.js'
import { sleep } from '../../src/core/sleep.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { openCache, range } from './helpers.js'

interface Product {
  id: number
  category_id: number | null
}

const product: Product = { id: 1, category_id: null }

/** Returns the warnings and events of a handler that receives a message three times. */
async function reportsOf(products: ChangeHandlers[string], message: object = { table: 'products', row: product }) {
  const [printed, clock] = [captureWarnings(), new VirtualClock()]
  const cache = openCache({ clock })
  await (await cache.follow(Readable.from([message, message, message]), { products })).done
  await clock.advance(61_000)
  return [...printed, ...cache.eventTypes()]
}

it.each([
  ['a plain message', { table: 'products', row: product }],
  ['Canal', { table: 'products', type: 'INSERT', isDdl: false, data: [product] }],
  ['Debezium', { op: 'c', source: { table: 'products' }, after: product }],
])('a follow handler that reads an unknown column gets one warning: %s', async (_, message) => {
  expect(await reportsOf(({ categoryId }) => categoryId, message)).toEqual([
    expect.stringMatching(/^HOLDFAST_CACHE_MISTAKE: .*products reads categoryId.*\(id, category_id\)/),
  ])
})

it.each<[string, ChangeHandlers[string]]>([
  ['declares its row type and reads a null', (row: Product) => row.category_id],
  ['returns the row', async (row) => row],
  ['prints the row', (row) => [JSON.stringify(row), inspect(row), `${row}`, { ...row }]],
  ['tests for a column', (row) => 'categoryId' in row && row.categoryId],
  ['clones the row', (row) => structuredClone(row)],
  ['uses the row as a key', (row) => openCache().namespace('rows').invalidate(row)],
])('a follow handler that %s gets no warning', async (_, handler) => {
  expect(await reportsOf(handler)).toEqual([])
})

it('a follow handler is called once for each row, and can clone, print, cache and keep it', async () => {
  const rows = openCache().namespace('rows')
  const [kept, copies]: [object[], unknown[]] = [[], []]
  const reports = await reportsOf(
    async (row) => {
      kept.push(row)
      const columns: string[] = []
      for (const column in row) columns.push(column)
      copies.push([structuredClone(row), { ...row }, await rows.get(row, () => row), inspect(row), columns])
    },
    Buffer.from(JSON.stringify({ table: 'products', row: product })),
  )
  expect(reports).toEqual([])
  expect(copies).toEqual(Array(3).fill([product, product, product, inspect(product), Object.keys(product)]))
  expect(structuredClone(kept)).toEqual([product, product, product])
  for (const row of kept) expect(Object.getPrototypeOf(row)).toBe(Object.prototype)
})

it('a row that two follow handlers receive concurrently is left unchanged', async () => {
  const row = { ...product }
  await Promise.all([1, 2].map(() => reportsOf(() => new Promise(setImmediate), { table: 'products', row })))
  expect(Object.getPrototypeOf(row)).toBe(Object.prototype)
})

it('a follow handler can freeze its row, and reads after the handler get no warning', async () => {
  const row = { ...product }
  expect(await reportsOf(Object.freeze, { table: 'products', row })).toEqual([])
  const printed = captureWarnings()
  expect([Reflect.get(row, 'categoryId'), printed]).toEqual([undefined, []])
})

it.each<[string, (id: number) => boolean, number]>([
  ['always differ get one warning', () => true, 1],
  ['succeed every tenth time get no warning', (id) => id % 10 > 0, 0],
])('fills of hitsInTransactions that %s', async (_, differs, count) => {
  const [printed, clock] = [captureWarnings(), new VirtualClock()]
  const cache = openCache({ clock })
  let loads = 0
  const rates = cache.namespace('rates', { hitsInTransactions: true, load: (id: number) => differs(id) && ++loads })
  for (const id of range(30)) {
    await cache.transaction(() => rates.get(id))
    await clock.advance(5_000)
  }
  expect(printed).toEqual(range(count).map(() => expect.stringMatching(/MISTAKE: .*cannot fill "rates".*timestamp/)))
})

it.each([Number.NaN, '', null, () => 1, { major: 1 }])('the version %s is ignored with a warning', async (version) => {
  const printed = captureWarnings()
  const codec = { encode: String, decode: String, version }
  const cache = openCache({ clock: new VirtualClock(), types: { Url: { class: URL, ...codec } } })
  expect(await cache.namespace('rows', { codec }).get(1, () => 'row')).toBe('row')
  expect(printed).toEqual([
    expect.stringContaining('types.Url.version is ignored'),
    expect.stringContaining('codec.version of "rows" is ignored'),
  ])
})

it('one write that overtakes the loads of many transactions gives no warning about fills', async () => {
  const printed = captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  let rate = 1
  const rates = cache.namespace('rates', { hitsInTransactions: true, load: (_id: number) => rate })
  const reads = range(12).map((id) => cache.transaction(() => rates.get(id).then(() => sleep(clock, 10 + id))))
  await clock.advance(1)
  rate = 2 // by another process, whose invalidation this cache does not see
  await clock.advanceUntil(Promise.all(reads))
  await clock.advance(100)
  expect(printed).toEqual([])
})
