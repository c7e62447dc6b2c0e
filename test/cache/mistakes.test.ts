// @module-tag isolated
// Some mistakes in an application leave the cache working, but stale or slow. Each must cause a warning, and correct
// code that looks similar must cause none.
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

/** Passes a change message to a follow handler three times, and returns the resulting warnings and event types. */
async function runFollowHandler(
  handler: ChangeHandlers[string],
  message: object = { table: 'products', row: product },
) {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })

  const follower = await cache.follow(Readable.from([message, message, message]), { products: handler })
  await follower.done
  await clock.advance(61_000) // repeats of a warning would be printed after a minute

  return [...warnings, ...cache.eventTypes()]
}

it.each([
  ['a plain message', { table: 'products', row: product }],
  ['Canal', { table: 'products', type: 'INSERT', isDdl: false, data: [product] }],
  ['Debezium', { op: 'c', source: { table: 'products' }, after: product }],
])('a follow handler that reads an unknown column gets one warning: %s', async (_, message) => {
  expect(await runFollowHandler(({ categoryId }) => categoryId, message)).toEqual([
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
  expect(await runFollowHandler(handler)).toEqual([])
})

// To detect unknown columns, the follower replaces a row's prototype with a proxy while the handler runs. The next
// three tests check that the application does not notice this.
it('a follow handler is called once for each row, and can clone, print, cache and keep it', async () => {
  const rows = openCache().namespace('rows')
  const keptRows: object[] = []
  const observations: object[] = []

  const reports = await runFollowHandler(
    async (row) => {
      keptRows.push(row)
      const columns: string[] = []
      for (const column in row) columns.push(column)
      observations.push({
        cloned: structuredClone(row),
        spread: { ...row },
        cached: await rows.get(row, () => row),
        printed: inspect(row),
        columns,
      })
    },
    Buffer.from(JSON.stringify({ table: 'products', row: product })),
  )

  expect(reports).toEqual([])
  expect(observations).toEqual(
    Array(3).fill({
      cloned: product,
      spread: product,
      cached: product,
      printed: inspect(product),
      columns: Object.keys(product),
    }),
  )
  expect(structuredClone(keptRows)).toEqual([product, product, product])
  for (const row of keptRows) expect(Object.getPrototypeOf(row)).toBe(Object.prototype)
})

it('a row that two follow handlers receive concurrently gets its prototype back', async () => {
  const row = { ...product }

  await Promise.all([1, 2].map(() => runFollowHandler(() => new Promise(setImmediate), { table: 'products', row })))

  expect(Object.getPrototypeOf(row)).toBe(Object.prototype)
})

it('a follow handler can freeze its row, and a later read of an unknown column gets no warning', async () => {
  const row = { ...product }
  expect(await runFollowHandler(Object.freeze, { table: 'products', row })).toEqual([])

  // The frozen row keeps the proxy as its prototype.
  const warnings = captureWarnings()
  expect(Reflect.get(row, 'categoryId')).toBeUndefined()
  expect(warnings).toEqual([])
})

// With `hitsInTransactions`, a key that a transaction missed is loaded again afterwards (a fill), and is cached only if
// both loads agree. Ten differences in a row cause the warning.
it.each<[string, (id: number) => boolean, number]>([
  ['always differ from the first load cause one warning', () => true, 1],
  ['match the first load every tenth time cause no warning', (id) => id % 10 > 0, 0],
])('with hitsInTransactions, fills that %s', async (_, differs, warningCount) => {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  let loads = 0
  const rates = cache.namespace('rates', { hitsInTransactions: true, load: (id: number) => differs(id) && ++loads })

  for (const id of range(30)) {
    await cache.transaction(() => rates.get(id))
    await clock.advance(5_000)
  }

  expect(warnings).toEqual(
    range(warningCount).map(() => expect.stringMatching(/MISTAKE: .*cannot fill "rates".*timestamp/)),
  )
})

it.each([Number.NaN, '', null, () => 1, { major: 1 }])(
  'the invalid version %s of a codec or a type is ignored with a warning',
  async (version) => {
    const warnings = captureWarnings()
    const codec = { encode: String, decode: String, version }
    const cache = openCache({ clock: new VirtualClock(), types: { Url: { class: URL, ...codec } } })

    expect(await cache.namespace('rows', { codec }).get(1, () => 'row')).toBe('row')
    expect(warnings).toEqual([
      expect.stringContaining('types.Url.version is ignored'),
      expect.stringContaining('codec.version of "rows" is ignored'),
    ])
  },
)

it('one write that makes the fills of many concurrent transactions differ causes no warning', async () => {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  let rate = 1
  const rates = cache.namespace('rates', { hitsInTransactions: true, load: (_id: number) => rate })

  // Twelve transactions read the old rate, and end one by one after the write. Their fills then load the new rate.
  const transactions = range(12).map((id) => cache.transaction(() => rates.get(id).then(() => sleep(clock, 10 + id))))
  await clock.advance(1)
  rate = 2 // by another process, whose invalidation this cache does not see
  await clock.advanceUntil(Promise.all(transactions))
  await clock.advance(100)

  expect(warnings).toEqual([])
})
