// Runs the recipes of docs/guides/cache-transactions.md, as the page has them, with the real libraries on Postgres.
import { AsyncResource } from 'node:async_hooks'
import { readFileSync } from 'node:fs'
import { transformSync } from 'esbuild'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { NamespaceOptions } from '../../../src/cache/index.js'
import { StaleTokenError } from '../../../src/index.js'
import { postgresFence } from '../../../src/stores/postgres/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { Bench } from '../../stores/postgres/harness.js'
import { ORMS_FOLDER } from '../../stores/shared/sql/opened-orm.js'
import { Gate, LONG_MS, openCache } from '../helpers.js'
import { LIBRARIES, type Libraries, type Library, type Recipes } from './ambient-library.js'

const bench = Bench.here()
beforeAll(() =>
  bench.server.sql(`
    create table prices (id int primary key, cents int, code int unique deferrable initially deferred);
    insert into prices select id, 350, id from generate_series(1, 100) id`),
)

function recipes(): Recipes {
  const page = readFileSync(new URL('../../../docs/guides/cache-transactions.md', import.meta.url), 'utf8')
  const blocks = Array.from(page.matchAll(/^```ts.*\n([^`]*)^```/gm), ([, block = '']) => block)
  const source = blocks.filter((block) => /^export /m.test(block)).join('\n')
  const { code } = transformSync(source.replaceAll(/^import type .*/gm, ''), { loader: 'ts', format: 'cjs' })
  const module = { exports: {} }
  new Function('module', code)(module)
  return module.exports as Recipes
}

let lastId = 0

describe.each(LIBRARIES)('the cache with %s', (name) => {
  let library: Library
  beforeAll(async () => {
    const libraries: Libraries = (await import(new URL('ambient.ts', ORMS_FOLDER).href)).libraries
    library = await libraries[name](bench.server.url, recipes())
  }, 180_000)
  afterAll(() => library?.close())

  function setUp(options: NamespaceOptions<number, unknown> = {}) {
    const id = ++lastId
    const cache = openCache({ ambientTransactions: library.ambientTransactions })
    const load = async () => (await library.query(`select cents from prices where id = ${id}`))[0]?.cents
    const prices = cache.namespace('prices', { load, loadTimeoutMs: LONG_MS, ttlMs: 600_000, ...options })
    const write = (assignment: string) =>
      prices.update(id, () => library.query(`update prices set ${assignment} where id = ${id}`))
    // A request that has begun outside the transaction, and waits until it is asked to read.
    const otherRequest = () => {
      const gate = new Gate()
      const read = gate.pass().then(() => prices.get(id))
      return () => Promise.resolve(gate.open()).then(() => read)
    }
    return { id, cache, prices, write, otherRequest }
  }

  it('never serves a row that was rolled back', async () => {
    const { id, prices, write, otherRequest } = setUp()
    const read = otherRequest()
    const failing = library.transactional(async () => {
      await write('cents = 1')
      expect([await prices.get(id), await read()]).toEqual([1, 350])
      throw new Error('a later step fails')
    })
    await expect(failing).rejects.toThrow('a later step fails')
    expect(await prices.get(id)).toBe(350)
  })

  it.each(['read-after-write', 'strong'] as const)(
    'serves and caches the new row with %s after the commit of a write in a savepoint',
    async (consistency) => {
      const { id, prices, write, otherRequest } = setUp({ consistency })
      const read = otherRequest()
      await library.transactional(async () => {
        await library.savepoint(() => write('cents = 400'))
        expect(await read()).toBe(350)
      })
      expect([await prices.get(id), await prices.get(id), prices.stats.hits]).toEqual([400, 400, 1])
    },
  )

  it('invalidates if the commit fails', async () => {
    const { id, prices, write, otherRequest } = setUp()
    const read = otherRequest()
    await expect(library.transactional(() => write('code = 100').then(read))).rejects.toThrow()
    await prices.get(id)
    expect(prices.stats.hits).toBe(0)
  })

  it('invalidates immediately in code that outlives its transaction', async () => {
    const { id, prices } = setUp()
    const late = await library.transactional(() =>
      library.savepoint(async () => AsyncResource.bind(() => prices.invalidate(id))),
    )
    await prices.get(id)
    await late()
    await prices.get(id)
    expect(prices.stats.hits).toBe(0)
  })

  it('serves a request that shares its load with code that outlives its transaction', async () => {
    const { id, prices } = setUp()
    const late = await library.transactional(async () => AsyncResource.bind(() => prices.get(id)))
    expect(await Promise.all([late(), prices.get(id)])).toEqual([350, 350])
  })

  if (name === 'Sequelize') {
    it('invalidates before the afterCommit hooks run', async () => {
      const { id, prices } = setUp()
      const seen = [await prices.get(id)]
      await library.transactional(() => {
        const tx = library.tx() as unknown as { afterCommit(hook: () => unknown): void }
        tx.afterCommit(async () => seen.push(await prices.get(id)))
        return library.query(`update prices set cents = 400 where id = ${id}`).then(() => prices.invalidate(id))
      })
      expect(seen).toEqual([350, 400])
    })
  }

  it('fills an entry of hitsInTransactions with the committed row', async () => {
    const { id, cache, prices, write } = setUp({ hitsInTransactions: true })
    await library.transactional(() => write('cents = 400').then(() => prices.get(id)))
    await waitUntil('a transaction gets a hit', async () => {
      expect(await library.transactional(() => prices.get(id))).toBe(400)
      return prices.stats.hits > 0
    })
    expect(cache.events).toEqual([])
  })

  it('passes its transaction to fence.admit', async () => {
    const fence = postgresFence()
    await fence.install(bench.pool())
    const admit = (token: number) =>
      library.transactional(() => fence.admit(library.tx(), { key: name, claim: `${token}`, holder: 'test', token }))
    await admit(2)
    await expect(admit(1)).rejects.toThrow(StaleTokenError)
  })
})
